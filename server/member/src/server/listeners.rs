//! Binds the client and metrics listeners.

use std::sync::Arc;

use kelson_shared::config::Config;
use kelson_shared::config::tls_policy::Policy;
use kelson_shared::config::urls::Url;
use kelson_shared::tls::setup::client_acceptor;
use kelson_shared::tls::{Acceptor, Endpoint, Rejections};

use crate::frontend::net::listener::{Listener, TlsSite};

/// The member's client and metrics listeners, bound but not yet accepting.
pub(super) struct Listeners {
    pub(super) client: Vec<Listener>,
    pub(super) client_http: Vec<Listener>,
    pub(super) metrics: Vec<Listener>,
    /// Shared by those of the listeners that have TLS.
    pub(super) acceptor: Option<Acceptor>,
}

impl Listeners {
    /// Binds what the flags name. Certificates are read now, so that one that is missing ends the start.
    pub(super) fn bind(
        config: &Config,
        policy: &Policy,
        rejections: &Arc<Rejections>,
    ) -> Result<Self, String> {
        let listen = &config.listen;
        let acceptor = client_acceptor(config, policy)?;
        let site = |checks_address| {
            acceptor.clone().map(|acceptor| {
                Arc::new(TlsSite {
                    acceptor,
                    checks_address,
                    rejections: rejections.clone(),
                    endpoint: Endpoint::Client,
                })
            })
        };
        let bind = |urls: &[Url], site: Option<Arc<TlsSite>>| {
            Listener::bind_all(urls, listen.reuse_port, site.as_ref())
        };
        Ok(Self {
            client: bind(&listen.client, site(false))?,
            client_http: bind(&listen.client_http, site(false))?,
            // As in etcd, where the metrics listener is made like one for members.
            metrics: bind(&listen.metrics, site(!config.security.client.skip_client_san_verification))?
                .into_iter()
                .map(Listener::for_metrics)
                .collect(),
            acceptor,
        })
    }
}
