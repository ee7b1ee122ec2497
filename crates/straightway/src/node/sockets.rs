//! The sockets that a node listens on: opened by a service manager or by the node itself.
use std::net::SocketAddr;

use tokio::net::TcpListener;

use super::error::NodeError;
use crate::config::groups::Listeners;
use crate::server::inherited::Inherited;
use crate::server::listen;

/// Listening sockets.
#[derive(Debug)]
pub(super) struct Sockets {
    pub(super) data: Vec<TcpListener>,
    /// Data listeners without TLS.
    pub(super) plain: Vec<TcpListener>,
    pub(super) admin: Option<TcpListener>,
}

impl Sockets {
    /// Takes the sockets of a service manager. Their addresses replace those of the settings.
    pub(super) fn adopt(inherited: Inherited, settings: &mut Listeners) -> Result<Self, NodeError> {
        let adopt = |socket| {
            TcpListener::from_std(socket).map_err(|source| NodeError::System {
                what: "a socket of the service manager",
                source,
            })
        };
        let all = |sockets: Vec<_>| sockets.into_iter().map(adopt).collect::<Result<Vec<_>, _>>();
        let Inherited { data, plain, admin } = inherited;
        let (data, plain) = (all(data)?, all(plain)?);
        let admin = admin.map(adopt).transpose()?;
        if let Some(admin) = &admin {
            settings.admin = local(admin)?;
        }
        for (sockets, addresses) in [(&data, &mut settings.data), (&plain, &mut settings.plain)] {
            if !sockets.is_empty() {
                *addresses = sockets.iter().map(local).collect::<Result<_, _>>()?;
            }
        }
        Ok(Self { data, plain, admin })
    }

    /// Opens the sockets that the settings name and that are not open yet.
    pub(super) fn open(mut self, settings: &Listeners) -> Result<Self, NodeError> {
        let open = |addresses: &[SocketAddr]| {
            addresses.iter().map(|address| bind(*address)).collect::<Result<Vec<_>, _>>()
        };
        if self.data.is_empty() {
            self.data = open(&settings.data)?;
        }
        if self.plain.is_empty() {
            self.plain = open(&settings.plain)?;
        }
        Ok(self)
    }
}

pub(super) fn bind(address: SocketAddr) -> Result<TcpListener, NodeError> {
    listen::bind(address).map_err(|source| NodeError::Listen { address, source })
}

pub(super) fn local(listener: &TcpListener) -> Result<SocketAddr, NodeError> {
    listener
        .local_addr()
        .map_err(|source| NodeError::System { what: "a listener's address", source })
}
