//! The sockets that a node listens on: opened by a service manager or by the node itself.
use std::io::ErrorKind;
use std::net::SocketAddr;
use std::time::{Duration, Instant};

use tokio::net::TcpListener;

use super::error::NodeError;
use crate::admin::StartupAdmin;
use crate::config::groups::ListenerSettings;
use crate::server::inherited::InheritedSockets;
use crate::server::listen;

/// How long startup retries binding an address that is in use.
const BIND_RETRY_TIMEOUT: Duration = Duration::from_secs(1);

/// The node's listening sockets, grouped by the kind of listener.
#[derive(Debug)]
pub(super) struct ListeningSockets {
    pub(super) data: Vec<TcpListener>,
    /// Data listeners without TLS.
    pub(super) plain: Vec<TcpListener>,
    pub(super) admin: Option<TcpListener>,
    pub(super) admin_tls: Option<TcpListener>,
    pub(super) s3: Option<TcpListener>,
}

impl ListeningSockets {
    /// Adopts the sockets inherited from a service manager, and overwrites the addresses in `settings` with their actual addresses.
    pub(super) fn adopt(
        inherited_sockets: InheritedSockets,
        settings: &mut ListenerSettings,
    ) -> Result<Self, NodeError> {
        let adopt = |socket| {
            TcpListener::from_std(socket).map_err(|source| NodeError::System {
                what: "a socket of the service manager",
                source,
            })
        };
        let adopt_all =
            |sockets: Vec<_>| sockets.into_iter().map(adopt).collect::<Result<Vec<_>, _>>();
        let InheritedSockets { data, plain, admin, admin_tls } = inherited_sockets;
        let data = adopt_all(data)?;
        let plain = adopt_all(plain)?;
        let admin = admin.map(adopt).transpose()?;
        if let Some(admin) = &admin {
            settings.admin = bound_address(admin)?;
        }
        let admin_tls = admin_tls.map(adopt).transpose()?;
        if let Some(admin_tls) = &admin_tls {
            settings.admin_tls = Some(bound_address(admin_tls)?);
        }
        for (sockets, addresses) in
            [(&data, &mut settings.data), (&plain, &mut settings.plain_data)]
        {
            if !sockets.is_empty() {
                *addresses = sockets.iter().map(bound_address).collect::<Result<_, _>>()?;
            }
        }
        Ok(Self { data, plain, admin, admin_tls, s3: None })
    }

    /// Binds the configured data, S3 and TLS admin listeners, except for those inherited from a service manager.
    pub(super) async fn open(mut self, settings: &ListenerSettings) -> Result<Self, NodeError> {
        for (sockets, addresses) in
            [(&mut self.data, &settings.data), (&mut self.plain, &settings.plain_data)]
        {
            if sockets.is_empty() {
                for address in addresses {
                    sockets.push(bind(*address).await?);
                }
            }
        }
        if let Some(address) = settings.admin_tls.filter(|_| self.admin_tls.is_none()) {
            self.admin_tls = Some(bind(address).await?);
        }
        if let Some(address) = settings.s3 {
            self.s3 = Some(bind(address).await?);
        }
        Ok(self)
    }
}

/// The admin listener and the monitoring listener, which answer health checks while the node starts.
#[derive(Debug)]
pub(super) struct EarlyListeners {
    admin: StartupAdmin,
    monitor: Option<StartupAdmin>,
}

impl EarlyListeners {
    /// Opens the admin listener and the optional monitoring listener, and starts answering health checks. `admin` is the socket inherited
    /// from a service manager, if any.
    pub(super) async fn begin(
        admin: Option<TcpListener>,
        settings: &ListenerSettings,
    ) -> Result<Self, NodeError> {
        let admin = match admin {
            Some(admin) => admin,
            None => bind(settings.admin).await?,
        };
        let monitor = match settings.monitor {
            Some(address) => Some(bind(address).await?),
            None => None,
        };
        Ok(Self { admin: StartupAdmin::start(admin), monitor: monitor.map(StartupAdmin::start) })
    }

    /// Stops answering startup health checks, and returns the admin and monitoring sockets.
    pub(super) async fn into_sockets(
        self,
    ) -> Result<(TcpListener, Option<TcpListener>), NodeError> {
        let system_error = |resource| move |source| NodeError::System { what: resource, source };
        let admin = self.admin.stop().await.map_err(system_error("the admin listener"))?;
        let monitor = match self.monitor {
            Some(monitor) => {
                Some(monitor.stop().await.map_err(system_error("the monitoring listener"))?)
            }
            None => None,
        };
        Ok((admin, monitor))
    }
}

/// Binds a listener, retrying for up to [`BIND_RETRY_TIMEOUT`] if the address is in use. A process that was just killed may still hold the
/// port while the kernel frees its memory.
async fn bind(address: SocketAddr) -> Result<TcpListener, NodeError> {
    let deadline = Instant::now() + BIND_RETRY_TIMEOUT;
    loop {
        match listen::bind(address) {
            Err(error) if error.kind() == ErrorKind::AddrInUse && Instant::now() < deadline => {
                tokio::time::sleep(BIND_RETRY_TIMEOUT / 100).await;
            }
            result => return result.map_err(|source| NodeError::Listen { address, source }),
        }
    }
}

pub(super) fn bound_address(listener: &TcpListener) -> Result<SocketAddr, NodeError> {
    listener
        .local_addr()
        .map_err(|source| NodeError::System { what: "a listener's address", source })
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt;

    use super::*;

    #[tokio::test]
    async fn an_address_that_is_released_after_the_first_attempt_is_taken() {
        let dying = bind(([127, 0, 0, 1], 0).into()).await.expect("a port");
        let address = bound_address(&dying).expect("its address");
        let mut next = Box::pin(bind(address));
        assert!((&mut next).now_or_never().is_none());
        drop(dying);
        next.await.expect("bound");
    }
}
