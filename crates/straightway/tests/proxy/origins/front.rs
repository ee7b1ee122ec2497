//! A node in this process in front of an origin, for tests without tasks.
use std::io;
use std::net::SocketAddr;
use std::time::Instant;

use straightway::config::settings::{MoreSettings, NodeSettings, RouteSettings};
use straightway::node::Node;
use straightway_testing::EVENT_TIMEOUT;
use straightway_testing::http::{Answer, Client, Incoming};
use straightway_testing::origin::Origin;
use tokio::runtime::Runtime;

use crate::support::TestNode;

/// A node with one route, to one origin.
pub struct Front {
    runtime: Runtime,
    node: Option<TestNode>,
}

impl Front {
    pub fn start(origin: &Origin) -> Self {
        Self::start_with(origin, |_, _| {})
    }

    pub fn start_with(
        origin: &Origin,
        change: impl FnOnce(&mut NodeSettings, &mut RouteSettings),
    ) -> Self {
        Self::start_more(origin, |settings, more| change(settings, &mut more.routes[0]))
    }

    pub fn start_more(
        origin: &Origin,
        change: impl FnOnce(&mut NodeSettings, &mut MoreSettings),
    ) -> Self {
        let runtime = tokio::runtime::Builder::new_multi_thread()
            .worker_threads(1)
            .enable_all()
            .build()
            .unwrap();
        let node = runtime.block_on(TestNode::start_more(|settings, more| {
            more.routes = vec![RouteSettings::new(vec![origin.as_setting()])];
            change(settings, more);
        }));
        Self { runtime, node: Some(node) }
    }

    pub fn node(&self) -> &Node {
        self.node.as_ref().unwrap().node()
    }

    pub fn address(&self) -> SocketAddr {
        self.node().ready().data[0]
    }

    /// Fetches JSON from this path of the admin listener.
    pub fn admin(&self, path: &str) -> serde_json::Value {
        Client::connect(self.node().ready().admin).unwrap().get(path).unwrap().json()
    }

    /// The keys of all stored responses, as `ls` names them.
    pub fn keys(&self) -> Vec<String> {
        let page = self.admin("/api/objects");
        let objects = page["objects"].as_array().unwrap();
        objects.iter().map(|object| object["key"].as_str().unwrap().to_owned()).collect()
    }

    pub fn get(&self, target: &str, fields: &[&str]) -> Answer {
        self.request("GET", target, fields)
    }

    /// Fetches a response, and waits until it is stored.
    pub fn keep(&self, origin: &Origin, target: &str) -> Answer {
        let answer = self.get(target, &[]);
        let url = origin.url() + target;
        let started = Instant::now();
        while !self.keys().contains(&url) {
            assert!(started.elapsed() < EVENT_TIMEOUT, "{url} is not stored: {answer:?}");
        }
        answer
    }

    /// The response once it comes from the cache. Right after a fill, requests may still join it.
    pub fn hit(&self, target: &str, fields: &[&str]) -> Answer {
        let started = Instant::now();
        loop {
            let answer = self.get(target, fields);
            if is_hit(&answer) {
                return answer;
            }
            let status = answer.header("cache-status").unwrap_or_default();
            let joined = status.contains("collapsed") && started.elapsed() < EVENT_TIMEOUT;
            assert!(joined, "{target} does not come from the cache: {:?}", answer.headers);
        }
    }

    /// A request without a body on a connection of its own, and its whole response.
    pub fn request(&self, method: &str, target: &str, fields: &[&str]) -> Answer {
        self.open(method, target, fields).whole().unwrap()
    }

    /// Sends a request without a body, and returns when the head of the response is here.
    pub fn open(&self, method: &str, target: &str, fields: &[&str]) -> Incoming {
        Incoming::open(self.address(), method, target, fields).unwrap()
    }

    /// Sends these bytes, and returns the whole response.
    pub fn raw(&self, request: impl AsRef<[u8]>) -> Answer {
        self.try_raw(request).unwrap()
    }

    pub fn try_raw(&self, request: impl AsRef<[u8]>) -> io::Result<Answer> {
        let client = Client::connect_within(self.address(), EVENT_TIMEOUT)?;
        Incoming::after(client, request.as_ref())?.whole()
    }
}

impl Drop for Front {
    fn drop(&mut self) {
        if let Some(node) = self.node.take().filter(|_| !std::thread::panicking()) {
            self.runtime.block_on(node.stop());
        }
    }
}

/// Whether the node says that a response came from its cache.
pub fn is_hit(answer: &Answer) -> bool {
    answer.header("cache-status").is_some_and(|status| status.starts_with("straightway; hit"))
}

/// The seconds for which a hit stays fresh, as its `Cache-Status` says.
pub fn ttl(answer: &Answer) -> i64 {
    let status = answer.header("cache-status").unwrap();
    let ttl = status.split("ttl=").nth(1).unwrap_or_else(|| panic!("no ttl in {status:?}"));
    ttl.split(';').next().unwrap().trim().parse().unwrap()
}
