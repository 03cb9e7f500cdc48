//! Gets temporary keys for a web identity or from a container's endpoint, and renews them before they expire.
//!
//! `object_store` speaks to STS. Its client of a container's endpoint is not used: without a token file it asks EC2's
//! metadata service instead, and it cannot send a token whose file ends with a line break.
//!
//! Invariant: no error quotes a token or a reply. No error has an HTTP status among its causes either, so the store
//! treats it as an outage, and never as a missing object.

use std::fmt;
use std::pin::Pin;
use std::sync::{Arc, Mutex};
use std::time::{Duration, SystemTime};

use http_body_util::{BodyExt, Limited};
use hyper::header::{AUTHORIZATION, HeaderValue};
use object_store::aws::{AmazonS3Builder, AmazonS3ConfigKey, AwsCredential, AwsCredentialProvider};
use object_store::client::{HttpClient, HttpConnector, HttpRequest, HttpRequestBody, ReqwestConnector};
use object_store::{ClientOptions, CredentialProvider};
use serde::Deserialize;

use crate::backup::backend::{describe, response};
use crate::config::aws::{Authorization, ContainerEndpoint, WebIdentity};

/// A container's keys are renewed so long before they expire.
const RENEW_BEFORE: Duration = Duration::from_secs(300);
const REPLY_TIMEOUT: Duration = Duration::from_secs(10);
const REPLY_BYTES_MAX: usize = 1 << 20;

enum Provider {
    WebIdentity(AwsCredentialProvider),
    Container(Container),
}

struct Container {
    endpoint: ContainerEndpoint,
    client: HttpClient,
    /// The last keys, and the time at which they expire.
    cached: Mutex<Option<(Arc<AwsCredential>, SystemTime)>>,
}

#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct ContainerReply {
    access_key_id: String,
    secret_access_key: String,
    token: Option<String>,
    expiration: Option<String>,
}

/// `builder` has the bucket's region, and no other source of credentials.
pub(in crate::backup) fn of_web_identity(
    identity: &WebIdentity,
    builder: AmazonS3Builder,
    options: &ClientOptions,
) -> object_store::Result<AwsCredentialProvider> {
    let mut builder = builder
        .with_client_options(options.clone().with_timeout(REPLY_TIMEOUT))
        .with_config(AmazonS3ConfigKey::WebIdentityTokenFile, &identity.token_file)
        .with_config(AmazonS3ConfigKey::RoleArn, &identity.role_arn)
        .with_config(AmazonS3ConfigKey::RoleSessionName, &identity.session_name);
    if let Some(endpoint) = &identity.sts_endpoint {
        builder = builder.with_config(AmazonS3ConfigKey::StsEndpoint, endpoint);
    }
    Ok(Arc::new(Provider::WebIdentity(Arc::clone(builder.build()?.credentials()))))
}

pub(in crate::backup) fn of_container(
    endpoint: &ContainerEndpoint,
    options: &ClientOptions,
) -> object_store::Result<AwsCredentialProvider> {
    let options = options.clone().with_allow_http(true).with_timeout(REPLY_TIMEOUT);
    let client = ReqwestConnector::default().connect(&options)?;
    Ok(Arc::new(Provider::Container(Container { endpoint: endpoint.clone(), client, cached: Mutex::default() })))
}

impl Container {
    async fn keys(&self) -> Result<Arc<AwsCredential>, String> {
        let cached = self.cached.lock().expect("a panic ends the process").clone();
        if let Some((keys, expiry)) = cached
            && SystemTime::now() + RENEW_BEFORE < expiry
        {
            return Ok(keys);
        }
        let reply = self.ask().await?;
        // Keys without a readable expiry are used for a few minutes.
        let expiry = reply.expiration.and_then(|text| humantime::parse_rfc3339(&text).ok());
        let expiry = expiry.unwrap_or_else(|| SystemTime::now() + 2 * RENEW_BEFORE);
        let keys =
            AwsCredential { key_id: reply.access_key_id, secret_key: reply.secret_access_key, token: reply.token };
        let keys = Arc::new(keys);
        *self.cached.lock().expect("a panic ends the process") = Some((Arc::clone(&keys), expiry));
        Ok(keys)
    }

    /// The file is read for each request, because the platform replaces it.
    fn authorization(&self) -> Result<Option<HeaderValue>, String> {
        let token = match &self.endpoint.authorization {
            Authorization::None => return Ok(None),
            Authorization::Token(token) => token.clone(),
            Authorization::File(path) => std::fs::read_to_string(path)
                .map_err(|error| format!("AWS_CONTAINER_AUTHORIZATION_TOKEN_FILE {}: {error}", path.display()))?,
        };
        let mut header =
            HeaderValue::from_str(token.trim()).or(Err("its authorization token is not one line of text"))?;
        header.set_sensitive(true);
        Ok(Some(header))
    }

    async fn ask(&self) -> Result<ContainerReply, String> {
        let mut request = HttpRequest::new(HttpRequestBody::empty());
        *request.uri_mut() = self.endpoint.url.clone();
        if let Some(header) = self.authorization()? {
            request.headers_mut().insert(AUTHORIZATION, header);
        }
        let reply = self.client.execute(request).await.map_err(|error| describe(&error))?;
        if !reply.status().is_success() {
            return Err(format!("it answers with the status {}", reply.status().as_u16()));
        }
        let body = Limited::new(reply.into_body(), REPLY_BYTES_MAX).collect().await;
        let body = body.map_err(|error| describe(&*error))?.to_bytes();
        serde_json::from_slice(&body).or(Err("its reply is no JSON with AccessKeyId and SecretAccessKey".to_owned()))
    }
}

/// Only the status and the code of a refusal are kept, because the rest may repeat the token.
fn describe_sts_failure(error: &object_store::Error) -> String {
    match response(error) {
        Some((status, Some(code))) if !code.is_empty() => {
            format!("the token service answers with the status {status} and {code}")
        }
        Some((status, _)) => format!("the token service answers with the status {status}"),
        None => describe(error),
    }
}

impl Provider {
    async fn keys(&self) -> Result<Arc<AwsCredential>, String> {
        match self {
            Self::WebIdentity(sts) => sts.get_credential().await.map_err(|error| {
                format!("no credentials for AWS_WEB_IDENTITY_TOKEN_FILE: {}", describe_sts_failure(&error))
            }),
            Self::Container(container) => {
                container.keys().await.map_err(|why| format!("no credentials from the container's endpoint: {why}"))
            }
        }
    }
}

impl fmt::Debug for Provider {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.debug_struct("Provider").finish_non_exhaustive()
    }
}

impl CredentialProvider for Provider {
    type Credential = AwsCredential;

    /// This is the form that the macro `async_trait` gives to an `async fn`.
    fn get_credential<'this, 'future>(
        &'this self,
    ) -> Pin<Box<dyn Future<Output = object_store::Result<Arc<AwsCredential>>> + Send + 'future>>
    where
        'this: 'future,
        Self: 'future,
    {
        Box::pin(async move {
            self.keys().await.map_err(|why| object_store::Error::Generic { store: "S3", source: why.into() })
        })
    }
}
