//! The files of the page, compiled in.

macro_rules! files {
    ($($name:literal),* $(,)?) => {
        &[$(($name, include_bytes!(concat!("page/", $name)))),*]
    };
}

static FILES: &[(&str, &[u8])] = files![
    "api.js",
    "backups.js",
    "browse.js",
    "capacity.js",
    "change.js",
    "chart.js",
    "cluster.js",
    "console.css",
    "console.js",
    "demo.js",
    "dom.js",
    "events.js",
    "feeds.js",
    "format.js",
    "icon.svg",
    "index.html",
    "key.js",
    "keyspaces.js",
    "load.js",
    "overview.js",
    "pager.js",
    "rankings.js",
    "rebalancing.js",
    "ring.js",
    "route.js",
    "table.js",
    "trace.js",
    "value.js",
    "views.css",
    "widgets.css",
    "widgets.js",
];

/// The content type and the bytes of the file at a URL's path.
pub(super) fn file(path: &str) -> Option<(&'static str, &'static [u8])> {
    let wanted = if path == "/" { "index.html" } else { path.strip_prefix('/')? };
    let (name, bytes) = FILES.iter().find(|(name, _)| *name == wanted)?;
    let content_type = match name.rsplit_once('.')?.1 {
        "html" => "text/html; charset=utf-8",
        "css" => "text/css; charset=utf-8",
        "js" => "text/javascript; charset=utf-8",
        "svg" => "image/svg+xml",
        _ => "application/octet-stream",
    };
    Some((content_type, bytes))
}
