//! Any bytes, cut anywhere, as the beginning of a client's connection to a node with TLS: never a panic, and a plain byte
//! passes only where that is allowed, and unchanged.
#![no_main]

use std::sync::LazyLock;

use annulus_net::tls::{CertificateChain, ClientAuthentication, Negotiation, SelfSignedAuthority, ServerSettings};
use libfuzzer_sys::fuzz_target;

static SETTINGS: LazyLock<[ServerSettings; 2]> = LazyLock::new(|| {
    let pair = SelfSignedAuthority::generate().and_then(|authority| authority.issue(&["node"])).expect("random bytes");
    let chain = CertificateChain::parse(&pair.certificate, &pair.key).expect("it is valid");
    [false, true].map(|allows| ServerSettings::new(&chain, &ClientAuthentication::None, allows).expect("random bytes"))
});

fuzz_target!(|data: &[u8]| {
    let Some((choice, input)) = data.split_first() else { return };
    let allows_plain = choice & 1 == 1;
    let mut negotiation = Negotiation::new(SETTINGS[usize::from(allows_plain)].clone());
    for part in input.chunks(1 + 4 * usize::from(choice >> 1)) {
        if negotiation.receive(part).is_err() {
            return;
        }
        if negotiation.is_complete() {
            let (session, early_input) = negotiation.finish();
            return assert!(allows_plain && session.is_none() && early_input == part && input[0] != 22);
        }
    }
});
