//! The released items of `quorate_wire`.

#[doc(no_inline)]
pub use quorate_wire::{CertificateFiles, Pems, ReloadableTls, TlsIncoming};
#[doc(hidden)]
#[deprecated = "renamed"]
pub use quorate_wire::{CertificateFiles as Files, ReloadableTls as Current, TlsIncoming as Secured};

pub mod accept {
    #[doc(no_inline)]
    pub use quorate_wire::accept::{RELOAD_INTERVAL, ReloadableTls, TlsIncoming, reload_on_change};
    #[doc(hidden)]
    #[deprecated = "renamed"]
    pub use quorate_wire::accept::{
        RELOAD_INTERVAL as LOOK_EVERY, ReloadableTls as Current, TlsIncoming as Secured,
        reload_on_change as follow,
    };
}

pub mod certificates {
    #[doc(no_inline)]
    pub use quorate_wire::certificates::{CertificateFiles, Pems, chain, earliest_expiry, ordered};
    #[doc(hidden)]
    #[deprecated = "renamed"]
    pub use quorate_wire::certificates::{CertificateFiles as Files, earliest_expiry as first_end};
}

pub mod dial {
    #[doc(no_inline)]
    pub use quorate_wire::dial::{ConnectTimeouts, connect, lazy_channel};
    #[doc(hidden)]
    #[deprecated = "renamed"]
    pub use quorate_wire::dial::{ConnectTimeouts as Bounds, lazy_channel as lazily};
}

pub mod http {
    #[doc(no_inline)]
    pub use quorate_wire::http::{
        ClientCertificate, HttpClient, HttpRequest, HttpResponse, RESPONSE_BYTES_MAX, Response, Secrets,
        check_tls, header_map, hide_urls, parse_headers, send_once,
    };
    #[doc(hidden)]
    #[deprecated = "renamed"]
    pub use quorate_wire::http::{
        HttpRequest as Ask, HttpResponse as Answer, RESPONSE_BYTES_MAX as ANSWER_MAX, send_once as ask,
    };
}

pub mod metrics {
    #[doc(no_inline)]
    pub use quorate_wire::metrics::{CONTENT_TYPE, Histogram, Label, Scrape};
}

pub mod pem {
    #[doc(hidden)]
    #[deprecated = "renamed"]
    pub use quorate_wire::pem::normalize as plain;
    #[doc(no_inline)]
    pub use quorate_wire::pem::{normalize, read};
}
