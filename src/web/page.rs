//! Serves the web UI's files, which are embedded in the binary. The JavaScript is served as plain ES modules;
//! there is no build step.

use std::{io::Write as _, sync::Arc};

use axum::{
    Router,
    body::Bytes,
    http::{HeaderMap, StatusCode, header},
    response::{AppendHeaders, IntoResponse, Response},
    routing::get,
};
use flate2::{Compression, write::GzEncoder};

use quorate_model::guide;

/// The Content-Security-Policy. The web UI loads code and data only from this node, and cannot turn text into
/// markup.
const POLICY: &str = "default-src 'none'; script-src 'self'; style-src 'self'; img-src 'self'; connect-src 'self'; \
                      base-uri 'none'; form-action 'none'; frame-ancestors 'none'; require-trusted-types-for 'script'; \
                      trusted-types 'none'";

/// The URL path, content type and content of a file.
type File = (&'static str, &'static str, &'static str);

const JAVASCRIPT: &str = "text/javascript; charset=utf-8";
const TEXT: &str = "text/plain; charset=utf-8";

macro_rules! modules {
    ($($name:literal)*) => {
        [$((concat!("/page/", $name), JAVASCRIPT, include_str!(concat!("page/", $name)))),*]
    };
}

const INDEX: &str = include_str!("page/index.html");

/// The JavaScript modules of the first view. Each also needs a link in `index.html`.
const FIRST_MODULES: &[File] = &modules![
    "api.js" "clusters.js" "header.js" "lag.js" "lazy.js" "live.js" "main.js" "preact.js" "reads.js"
    "routes.js" "rows.js" "running.js" "sign-in.js" "status.js" "store.js" "totals.js" "words.js" "writes.js"
];

/// The JavaScript modules that are loaded on demand, through `views.js`.
const LATER_MODULES: &[File] = &modules![
    "actions.js" "audit.js" "cluster.js" "dialog.js" "drag.js" "events.js" "failover-plan.js" "fields.js"
    "graph.js" "guide.js" "health.js" "layout.js" "nodes.js" "operations.js" "outcome.js" "palette.js"
    "plan.js" "policy-keys.js" "policy.js" "recovery.js" "reseed.js" "server.js" "tree.js" "views.js"
    "work.js"
];

/// The other files that the first view loads.
const SHELL: &[File] = &[
    ("/", "text/html; charset=utf-8", INDEX),
    ("/page/style.css", "text/css; charset=utf-8", include_str!("page/style.css")),
    ("/page/graph.css", "text/css; charset=utf-8", include_str!("page/graph.css")),
    ("/page/icon.svg", "image/svg+xml", include_str!("page/icon.svg")),
];

/// Documents that are loaded on demand.
const DOCUMENTS: &[File] = &[
    ("/page/licences.txt", TEXT, include_str!("page/licences.txt")),
    ("/page/problems.md", TEXT, guide::PROBLEMS),
    ("/page/refusals.md", TEXT, guide::REFUSALS),
];

/// Returns a route for each file of the web UI.
pub fn routes<S: Clone + Send + Sync + 'static>() -> Router<S> {
    let files = SHELL.iter().chain(FIRST_MODULES).chain(LATER_MODULES).chain(DOCUMENTS);
    files.fold(Router::new(), |router, &(path, content_type, content)| {
        let asset = Arc::new(Asset::new(content_type, content));
        router.route(path, get(async move |headers: HeaderMap| asset.respond(&headers)))
    })
}

/// A file with its compressed form and its ETag, which are computed once at startup.
struct Asset {
    content_type: &'static str,
    content: &'static str,
    /// `None` if compression failed.
    gzipped: Option<Bytes>,
    /// A weak ETag, because the compressed and the uncompressed response share it.
    etag: String,
}

impl Asset {
    fn new(content_type: &'static str, content: &'static str) -> Self {
        let etag = format!("W/\"{:016x}\"", hash(content.as_bytes()));
        Self { content_type, content, gzipped: gzip(content.as_bytes()).ok(), etag }
    }

    /// Builds the response. Browsers may cache a file but must revalidate it on every load, so that they never
    /// combine modules from before and after an upgrade of this node.
    fn respond(&self, request: &HeaderMap) -> Response {
        let header_contains = |name, text: &str| {
            request.get(name).and_then(|value| value.to_str().ok()).is_some_and(|value| value.contains(text))
        };
        let headers = [
            (header::CONTENT_TYPE, self.content_type),
            (header::ETAG, &self.etag),
            (header::VARY, "accept-encoding"),
            (header::CACHE_CONTROL, "no-cache"),
            (header::CONTENT_SECURITY_POLICY, POLICY),
            (header::X_CONTENT_TYPE_OPTIONS, "nosniff"),
            (header::REFERRER_POLICY, "no-referrer"),
        ];
        if header_contains(header::IF_NONE_MATCH, self.etag.trim_start_matches("W/")) {
            (StatusCode::NOT_MODIFIED, headers).into_response()
        } else if let Some(gzipped) = &self.gzipped
            && header_contains(header::ACCEPT_ENCODING, "gzip")
        {
            (headers, AppendHeaders([(header::CONTENT_ENCODING, "gzip")]), gzipped.clone()).into_response()
        } else {
            (headers, self.content).into_response()
        }
    }
}

fn gzip(content: &[u8]) -> std::io::Result<Bytes> {
    let mut encoder = GzEncoder::new(Vec::new(), Compression::best());
    encoder.write_all(content)?;
    encoder.finish().map(Bytes::from)
}

/// Computes the FNV-1a hash. It has no random seed, so all nodes of one version produce the same ETags.
fn hash(content: &[u8]) -> u64 {
    content
        .iter()
        .fold(0xcbf2_9ce4_8422_2325, |hash, &byte| (hash ^ u64::from(byte)).wrapping_mul(0x0100_0000_01b3))
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    #[test]
    fn every_module_in_the_folder_is_served_and_the_first_ones_are_preloaded() {
        let folder = concat!(env!("CARGO_MANIFEST_DIR"), "/page");
        let on_disk: BTreeSet<String> = std::fs::read_dir(folder)
            .unwrap()
            .map(|entry| format!("page/{}", entry.unwrap().file_name().display()))
            .filter(|path| path.ends_with(".js"))
            .collect();
        let paths = |files: &[File]| -> BTreeSet<String> {
            files.iter().map(|(path, ..)| path[1..].to_owned()).collect()
        };
        let (first, later) = (paths(FIRST_MODULES), paths(LATER_MODULES));
        assert_eq!(on_disk, &first | &later, "every module must be listed");
        let linked: BTreeSet<String> =
            INDEX.split('"').filter(|value| value.ends_with(".js")).map(str::to_owned).collect();
        assert_eq!(first, linked, "index.html must link exactly the modules of the first view");
    }

    #[test]
    fn the_first_view_is_small() {
        let files = SHELL.iter().chain(FIRST_MODULES);
        let total: usize = files.map(|(.., content)| gzip(content.as_bytes()).unwrap().len()).sum();
        assert!(total < 60_000, "{total} bytes");
    }

    #[test]
    fn files_are_compressed_and_revalidated_by_etag() {
        let asset = Asset::new(JAVASCRIPT, "export const answer = 42");
        let respond =
            |name, value: &str| asset.respond(&HeaderMap::from_iter([(name, value.parse().unwrap())]));
        assert_eq!(respond(header::IF_NONE_MATCH, &asset.etag).status(), StatusCode::NOT_MODIFIED);
        assert_eq!(respond(header::IF_NONE_MATCH, "\"0\"").status(), StatusCode::OK);
        let compressed = respond(header::ACCEPT_ENCODING, "gzip, deflate, br");
        assert_eq!(compressed.headers()[header::CONTENT_ENCODING], "gzip");
        assert_eq!(compressed.headers()[header::CONTENT_TYPE], JAVASCRIPT);
        assert_eq!(compressed.headers()[header::CACHE_CONTROL], "no-cache");
    }
}
