//! The dashboard in a real browser (headless Chromium, driven through its WebDriver): numbers move under load, a purge
//! from the page removes the object, and the loss of the node is shown and recovered from.
#![allow(clippy::expect_used, clippy::unwrap_used, reason = "a test that cannot go on says so")]
use std::io::{BufRead, BufReader};
use std::net::Ipv4Addr;
use std::process::{Child, Command, Stdio};
use std::time::Duration;

use http::uri::Scheme;
use serde_json::{Value, json};
use straightway::config::settings::{
    ClusterSettings, DEFAULT_LOG_ENTRIES, DEFAULT_REPAIR_AFTER, MoreSettings, OriginAddress,
    RouteSettings, Secret,
};
use straightway::node::Node;
use straightway_cluster::Start;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::{TcpListener, TcpStream};

use crate::support::{Addresses, TestNode};

/// Generous: a browser takes its time.
const PATIENCE: Duration = Duration::from_mins(1);

struct Browser {
    driver: Child,
    port: u16,
    session: String,
    profile: tempfile::TempDir,
}

impl Drop for Browser {
    fn drop(&mut self) {
        drop(self.driver.kill());
        drop(self.driver.wait());
    }
}

impl Browser {
    /// `None`, with a visible line, where there is no Chromium.
    async fn start() -> Option<Self> {
        let spawned = Command::new("chromedriver")
            .arg("--port=0")
            .stdout(Stdio::piped())
            .stderr(Stdio::null())
            .spawn();
        let Ok(mut driver) = spawned else {
            println!(
                "SKIP chromedriver is not installed; the dashboard was not tried in a browser"
            );
            return None;
        };
        let said = BufReader::new(driver.stdout.take().expect("piped")).lines();
        let port = said
            .map_while(Result::ok)
            .find_map(|line| {
                line.split("successfully on port ").nth(1)?.trim_end_matches('.').parse().ok()
            })
            .expect("its port");
        let profile = tempfile::tempdir().expect("a folder");
        let mut browser = Self { driver, port, session: String::new(), profile };
        let arguments = [
            "--headless",
            "--no-sandbox",
            "--disable-gpu",
            "--disable-quic",
            "--no-first-run",
            "--disable-background-networking",
            "--disable-component-update",
            "--disable-sync",
            "--window-size=1200,900",
        ];
        let mut arguments: Vec<String> = arguments.map(str::to_owned).to_vec();
        arguments.push(format!("--user-data-dir={}", browser.profile.path().display()));
        let wanted = json!({ "capabilities": { "alwaysMatch": { "goog:chromeOptions": { "args": arguments } } } });
        let session = browser.send("POST", "/session", &wanted).await;
        session["sessionId"].as_str().expect("a session").clone_into(&mut browser.session);
        Some(browser)
    }

    async fn send(&self, method: &str, path: &str, body: &Value) -> Value {
        let mut client = crate::support::Client::new(
            TcpStream::connect(("127.0.0.1", self.port)).await.expect("connected"),
        );
        let body = if method == "POST" { body.to_string() } else { String::new() };
        let head = format!(
            "{method} {path} HTTP/1.1\r\nHost: localhost\r\nConnection: close\r\nContent-Type: application/json\r\nContent-Length: {}\r\n\r\n{body}",
            body.len()
        );
        client.send(head).await;
        let reply = client.reply().await;
        assert_eq!(reply.status, 200, "{path}: {}", reply.text());
        reply.json()["value"].clone()
    }

    async fn command(&self, path: &str, body: Value) -> Value {
        self.send("POST", &format!("/session/{}/{path}", self.session), &body).await
    }

    /// The value of a piece of JavaScript.
    async fn run(&self, script: &str) -> Value {
        self.command("execute/sync", json!({ "script": script, "args": [] })).await
    }

    /// Moves the pointer into the middle of an element, once it is there.
    async fn point_at(&self, selector: &str) {
        self.point_into(selector, 0.5).await;
    }

    /// Moves the pointer into an element, once it is there. `part`: how much of its width is left of the pointer.
    async fn point_into(&self, selector: &str, part: f64) {
        self.wait(&format!("document.querySelector('{selector}')?.clientWidth > 0")).await;
        let place = format!(
            "const element = document.querySelector('{selector}'); \
             element.scrollIntoView({{ block: 'center', behavior: 'instant' }}); \
             const box = element.getBoundingClientRect(); \
             return [box.x + box.width * {part}, box.y + box.height / 2]"
        );
        let place = self.run(&place).await;
        for step in [0.0, 2.0] {
            let x = place[0].as_f64().expect("a number") + step;
            let params = json!({ "type": "mouseMoved", "x": x, "y": place[1] });
            let command = json!({ "cmd": "Input.dispatchMouseEvent", "params": params });
            self.command("goog/cdp/execute", command).await;
        }
    }

    /// Moves the pointer along a chart until the values beside it match. Steps without requests have none.
    async fn find_in_chart(&self, id: &str, wanted: &str) {
        let deadline = tokio::time::Instant::now() + PATIENCE;
        let tip = format!("document.querySelector('#{id} .tip:not([hidden])')?.textContent");
        loop {
            for step in 0..50 {
                self.point_into(&format!("#{id} .u-over"), 0.98 - f64::from(step) / 100.0).await;
                if self.run(&format!("return /{wanted}/.test({tip})")).await == true {
                    return;
                }
            }
            assert!(tokio::time::Instant::now() < deadline, "{id} has no {wanted}");
        }
    }

    /// Waits until a piece of JavaScript says true.
    async fn wait(&self, what: &str) {
        let deadline = tokio::time::Instant::now() + PATIENCE;
        loop {
            if self.run(&format!("return !!({what})")).await == true {
                return;
            }
            assert!(
                tokio::time::Instant::now() < deadline,
                "{what}\n{}",
                self.run("return document.body.innerText").await
            );
            tokio::task::yield_now().await;
        }
    }
}

#[tokio::test]
async fn a_person_sees_what_happens_and_can_act() {
    let Some(browser) = Browser::start().await else { return };
    let addresses = Addresses::hold();
    let node = TestNode::start_with(|settings| addresses.give(settings)).await;
    node.put("kept/1", &vec![7; 100_000]).await;
    node.put("gone/1", b"x").await;
    let url = format!("http://{}/", node.admin());
    browser.command("url", json!({ "url": url })).await;
    browser.wait("document.getElementById('state').dataset.state === 'open'").await;
    browser.wait("document.getElementById('objects').textContent === '2'").await;

    // Numbers move while requests are made.
    let requests = async {
        loop {
            for _ in 0..20 {
                node.get("kept/1", "").await;
            }
            node.get("missing", "").await;
        }
    };
    let seen = async {
        browser
            .wait("Number(document.getElementById('requests').textContent.replaceAll(',', '')) > 0")
            .await;
        browser.wait("/[1-9]/.test(document.getElementById('served').textContent)").await;
        browser.wait("/%/.test(document.getElementById('hit_ratio').textContent)").await;
        browser.wait("document.querySelectorAll('#pools tbody tr').length >= 2").await;
        browser.point_at("#chart-requests .u-over").await;
        browser.wait("/requests[0-9]/.test(document.querySelector('#chart-requests .tip:not([hidden])')?.textContent)").await;
    };
    tokio::select! { () = requests => {}, () = seen => {} }

    // A page that is opened again has the same charts.
    browser.command("url", json!({ "url": url })).await;
    browser.point_at("#chart-requests .u-over").await;
    browser.wait("/requests[0-9]/.test(document.querySelector('#chart-requests .tip:not([hidden])')?.textContent)").await;
    browser.wait("document.getElementById('state').dataset.state === 'open'").await;

    // Newly stored objects are listed, unless the filter excludes them.
    node.put("live/1", b"x").await;
    browser.wait("[...document.querySelectorAll('#events .stored code')].some((e) => e.textContent === 'live/1')").await;
    browser.run("document.getElementById('filter').value = 'other/'").await;
    node.put("live/2", b"x").await;
    node.put("other/1", b"x").await;
    browser.wait("[...document.querySelectorAll('#events code')].some((e) => e.textContent === 'other/1')").await;
    assert_eq!(browser.run("return [...document.querySelectorAll('#events code')].some((e) => e.textContent === 'live/2')").await, false);
    browser.run("document.getElementById('filter').value = ''").await;

    // A purge from the page.
    browser.run("document.getElementById('purge-scope').value = 'prefix'; document.getElementById('purge-value').value = 'gone/'; document.querySelector('#purge button').click()").await;
    browser.wait("document.getElementById('purge-said').textContent === '1 purged'").await;
    assert_eq!(node.get("gone/1", "").await.status, 404);
    browser.wait("[...document.querySelectorAll('#events .purged code')].some((e) => e.textContent === 'gone/*')").await;

    // Configuration.
    browser.run("document.getElementById('mmap_threshold').value = '131072'; document.querySelector('#config button').click()").await;
    browser.wait("document.getElementById('config-said').textContent === 'in force'").await;
    assert_eq!(
        node.admin_client().await.get("api/config", "").await.json()["mmap_threshold"],
        131_072
    );

    looks_right(&browser, &url).await;

    // The node goes away, which is shown; it comes back, and so do the numbers.
    let (running, dir) = node.into_node();
    running.stop().await.expect("stopped");
    browser.wait("document.getElementById('state').dataset.state === 'lost'").await;
    browser.wait("getComputedStyle(document.getElementById('tiles')).opacity < 1").await;
    let mut settings = crate::support::settings(&dir);
    addresses.give(&mut settings);
    let again = straightway::node::Node::start(settings).await.expect("started again");
    browser.wait("document.getElementById('state').dataset.state === 'open'").await;
    browser.wait("getComputedStyle(document.getElementById('tiles')).opacity === '1'").await;
    again.state().cache().store("back/1", bytes::Bytes::from_static(b"x")).await.expect("stored");
    browser.wait("[...document.querySelectorAll('#events code')].some((e) => e.textContent === 'back/1')").await;
    browser.send("DELETE", &format!("/session/{}", browser.session), &Value::Null).await;
    again.stop().await.expect("stopped");
}

#[tokio::test]
async fn the_members_of_a_cluster_are_shown_and_can_be_acted_on() {
    let Some(browser) = Browser::start().await else { return };
    let alone = TestNode::start().await;
    browser.command("url", json!({ "url": format!("http://{}/", alone.admin()) })).await;
    browser.wait("document.getElementById('state').dataset.state === 'open'").await;
    browser.wait("document.getElementById('pools').tBodies[0].rows.length > 0").await;
    assert_eq!(browser.run("return document.getElementById('cluster').hidden").await, true);
    let first = format!("curl -T notes.txt http://{}/notes.txt", alone.node().ready().data[0]);
    browser.wait(&format!("document.getElementById('first-how').textContent === '{first}'")).await;
    alone.stop().await;

    let node = TestNode::start_with(|settings| {
        settings.token = Some(Secret::new("s3cret"));
        settings.cluster = Some(ClusterSettings {
            start: Start::First,
            listen: (Ipv4Addr::LOCALHOST, 0).into(),
            advertise: Vec::new(),
            discover: false,
            copies: 1,
            repair_after: DEFAULT_REPAIR_AFTER,
            compress: None,
            log_entries: DEFAULT_LOG_ENTRIES,
        });
    })
    .await;
    let url = format!("http://{}/", node.admin());
    browser.command("url", json!({ "url": url })).await;
    browser.run("const token = document.getElementById('token'); token.value = 's3cret'; token.onchange()").await;
    browser.wait("!document.getElementById('cluster').hidden").await;
    browser.wait("document.getElementById('cluster-leader').textContent.endsWith('(1)')").await;
    browser.wait("document.getElementById('cluster-lease').dataset.state === 'good'").await;
    browser
        .wait("document.querySelector('#members [data-id=\"1\"]').textContent.includes('leader')")
        .await;
    // A leader is neither handed leadership nor let vote.
    let offered = "return [...document.querySelectorAll('#members button')].filter((e) => !e.hidden).map((e) => e.textContent)";
    assert_eq!(browser.run(offered).await, json!(["Remove"]));

    // Without the confirmation nothing is sent. With it, the page shows why the member cannot be removed.
    browser.run("window.confirm = () => false; document.querySelector('#members button:not([hidden])').click()").await;
    assert_eq!(browser.run("return document.getElementById('cluster-said').textContent").await, "");
    browser.run("window.confirm = () => true; document.querySelector('#members button:not([hidden])').click()").await;
    browser
        .wait("document.getElementById('cluster-said').textContent.includes('only voter')")
        .await;
    browser.run("document.getElementById('ticket').click()").await;
    browser
        .wait(
            "document.getElementById('ticket-text').value.startsWith('straightway serve --join ')",
        )
        .await;
    looks_right(&browser, &url).await;

    // The numbers of a member stand beside the node's.
    let stats = node.admin_client().await.get("api/stats", "").await.json();
    assert_eq!(
        (&stats["cluster"]["is_leader"], &stats["cluster"]["voters"]),
        (&1.into(), &1.into())
    );
    let metrics = node.admin_client().await.get("metrics", "").await;
    for line in [
        "straightway_cluster_is_leader 1",
        "straightway_cluster_refused_total{reason=\"strangers\"} 0",
    ] {
        assert!(metrics.text().contains(line), "{line}\n{}", metrics.text());
    }
    browser.send("DELETE", &format!("/session/{}", browser.session), &Value::Null).await;
    node.stop().await;
}

/// An origin that answers every request with a response for the cache, except for `/broken`.
async fn answer_all(listener: TcpListener) {
    while let Ok((mut stream, _)) = listener.accept().await {
        tokio::spawn(async move {
            let mut head = Vec::new();
            while stream.read_buf(&mut head).await.is_ok_and(|read| read > 0) {
                if head.ends_with(b"\r\n\r\n") {
                    let status = if head.starts_with(b"GET /broken ") { 500 } else { 200 };
                    head.clear();
                    let fields = "cache-control: max-age=60\r\ncontent-length: 4";
                    let answer = format!("HTTP/1.1 {status} status\r\n{fields}\r\n\r\nbody");
                    stream.write_all(answer.as_bytes()).await.expect("sent");
                }
            }
        });
    }
}

#[tokio::test]
async fn an_operator_sees_what_the_origin_is_spared() {
    let Some(browser) = Browser::start().await else { return };
    let listener = TcpListener::bind("127.0.0.1:0").await.expect("a port");
    let origin = listener.local_addr().expect("its address");
    tokio::spawn(answer_all(listener));
    let dir = tempfile::tempdir().expect("a folder");
    let mut more = MoreSettings::default();
    more.routes = vec![RouteSettings::new(vec![OriginAddress::Server {
        scheme: Scheme::HTTP,
        authority: origin.to_string().parse().expect("an authority"),
        path: None,
    }])];
    let node = Node::start_with(crate::support::settings(&dir), more).await.expect("started");
    let (data, admin) = (node.ready().data[0], node.ready().admin);
    let url = format!("http://{admin}/");
    browser.command("url", json!({ "url": url })).await;
    let first = format!("curl -sD - -o /dev/null http://{data}/");
    browser.wait(&format!("document.getElementById('first-how').textContent === '{first}'")).await;

    let mut client =
        crate::support::Client::new(TcpStream::connect(data).await.expect("connected"));
    for _ in 0..4 {
        assert_eq!(client.get("a", "").await.status, 200);
    }
    assert_eq!(client.get("broken", "").await.status, 500);
    browser.wait("document.getElementById('first').hidden").await;
    // Two of five requests went to the origin.
    let text = |id| format!("document.getElementById('{id}').textContent");
    browser.wait(&format!("{}.startsWith('60 %')", text("hit_ratio-more"))).await;
    browser.wait(&format!("{}.startsWith('3 requests')", text("spared-more"))).await;
    let row = "[...document.querySelectorAll('#origins td')].map((cell) => cell.textContent)";
    browser.wait(&format!("{row}[0] === 'http://{origin}' && {row}[1] === '2'")).await;
    browser.wait("document.querySelectorAll('#charts canvas').length === 6").await;
    browser.find_in_chart("chart-hits", "of bytes[1-9]").await;
    browser.find_in_chart("chart-errors", "of origins[1-9]").await;
    looks_right(&browser, &url).await;
    browser.send("DELETE", &format!("/session/{}", browser.session), &Value::Null).await;
    node.stop().await.expect("stopped");
}

/// Light and dark, narrow screens, keyboard, and nothing from elsewhere.
async fn looks_right(browser: &Browser, url: &str) {
    let background = "return getComputedStyle(document.body).backgroundColor";
    let scheme = |value: &str| json!({ "cmd": "Emulation.setEmulatedMedia", "params": { "features": [{ "name": "prefers-color-scheme", "value": value }] } });
    browser.command("goog/cdp/execute", scheme("light")).await;
    let light = browser.run(background).await;
    browser.command("goog/cdp/execute", scheme("dark")).await;
    assert_ne!(browser.run(background).await, light);
    let narrow = json!({ "cmd": "Emulation.setDeviceMetricsOverride", "params": { "width": 360, "height": 740, "deviceScaleFactor": 2, "mobile": true } });
    browser.command("goog/cdp/execute", narrow).await;
    // No sideways scrolling, once the charts have followed the new width.
    browser.wait("document.documentElement.scrollWidth <= 360").await;
    browser
        .command(
            "goog/cdp/execute",
            json!({ "cmd": "Emulation.clearDeviceMetricsOverride", "params": {} }),
        )
        .await;
    let unlabelled = "return [...document.querySelectorAll('input, select')].filter((e) => !e.labels.length).length";
    assert_eq!(browser.run(unlabelled).await, 0);
    let focusable = "const all = [...document.querySelectorAll('a, input, select, button, [tabindex]')]; \
                     return all.every((e) => { e.focus(); return document.activeElement === e || e.disabled || e.closest('[hidden]') })";
    assert_eq!(browser.run(focusable).await, true, "all by keyboard");
    let elsewhere = format!(
        "return performance.getEntriesByType('resource').filter((e) => !e.name.startsWith('{url}') && !e.name.startsWith('data:')).map((e) => e.name)"
    );
    assert_eq!(browser.run(&elsewhere).await, json!([]), "nothing is loaded from elsewhere");
}

/// A page in which the feed's sockets, clock and timers are a test's own.
const FAKES: &str = r#"
const done = arguments[arguments.length - 1];
let clock = 1_000_000;
const timers = new Map();
const sockets = [];
window.setTimeout = (run, ms) => { const id = timers.size + 1; timers.set(id, { run, ms }); return id; };
window.clearTimeout = (id) => timers.delete(id);
Date.now = () => clock;
Math.random = () => 1;
window.WebSocket = class {
  constructor(url) { this.url = String(url); sockets.push(this); }
  close() {}
  say(event) { this.onmessage({ data: JSON.stringify(event) }); }
};
// The pause until the next attempt, which is then made.
const lose = () => {
  timers.clear();
  sockets.at(-1).onclose();
  const [{ run, ms }] = timers.values();
  run();
  return ms;
};
import(location.origin + "/feed.js").then(({ Feed }) => {
"#;

async fn in_a_page(browser: &Browser, script: &str) -> Value {
    let script = format!("{FAKES}{script}\n}}).catch((error) => done(String(error)));");
    browser.command("execute/async", json!({ "script": script, "args": [] })).await
}

#[tokio::test]
async fn the_feed_of_a_page_backs_off_and_receives_each_event_once() {
    let Some(browser) = Browser::start().await else { return };
    let node = TestNode::start().await;
    // A page of the node's that has no feed of its own.
    let url = format!("http://{}/api", node.admin());
    browser.command("url", json!({ "url": url })).await;
    // A connection was good, and the node is down: the pauses grow all the same.
    let pauses = "new Feed('/events'); sockets[0].onopen(); clock += 120_000; \
                  done([lose(), lose(), lose(), lose()]);";
    assert_eq!(in_a_page(&browser, pauses).await, json!([500, 1000, 2000, 4000]));
    // A feed that filters by kind still receives statistics as a heartbeat, but does not pass them to its callback.
    let kinds = "const heard = []; \
                 new Feed('/events?kind=stored', { onEvent: (event) => heard.push(event.kind) }); \
                 const [socket] = sockets; \
                 socket.say({ kind: 'stats', offset: 5, epoch: 1 }); \
                 socket.say({ kind: 'stored', offset: 5, key: 'k' }); \
                 lose(); \
                 done([socket.url.split('?')[1], heard, sockets[1].url.split('?')[1]]);";
    assert_eq!(
        in_a_page(&browser, kinds).await,
        json!(["kind=stored&kind=stats", ["stored"], "kind=stored&kind=stats&from=6&epoch=1"])
    );
    // An urgent purge from before the node's restart must not hide the new event with the same offset.
    let restart = "const heard = []; \
                   const feed = new Feed('/events', { onEvent: ({ kind, offset }) => heard.push(kind + offset) }); \
                   const say = (event) => sockets[0].say(event); \
                   say({ kind: 'purged', offset: 9, urgent: true }); \
                   say({ kind: 'gap', offset: 8, reason: 'restarted' }); \
                   say({ kind: 'stored', offset: 8 }); \
                   say({ kind: 'stored', offset: 9 }); \
                   feed.close(); \
                   say({ kind: 'stored', offset: 10 }); \
                   done(heard);";
    assert_eq!(
        in_a_page(&browser, restart).await,
        json!(["purged9", "gap8", "stored8", "stored9"])
    );
    browser.send("DELETE", &format!("/session/{}", browser.session), &Value::Null).await;
    node.stop().await;
}

#[tokio::test]
async fn a_page_without_the_token_says_that_it_is_missing() {
    let Some(browser) = Browser::start().await else { return };
    let node = TestNode::start_with(|settings| settings.token = Some(Secret::new("s3cret"))).await;
    browser.command("url", json!({ "url": format!("http://{}/", node.admin()) })).await;
    browser.wait("document.getElementById('state').textContent.includes('token')").await;
    browser.run("const token = document.getElementById('token'); token.value = 's3cret'; token.onchange()").await;
    browser.wait("document.getElementById('state').dataset.state === 'open'").await;
    // Keys are shown as text, even if they look like HTML.
    let key = "<img src=x onerror=document.title=1>";
    let cache = node.node().state().cache();
    cache.store(key, bytes::Bytes::from_static(b"x")).await.expect("stored");
    browser.wait("[...document.querySelectorAll('#events code')].some((e) => e.textContent.startsWith('<img'))").await;
    assert_eq!(browser.run("return document.querySelectorAll('#events img').length").await, 0);
    browser.send("DELETE", &format!("/session/{}", browser.session), &Value::Null).await;
    node.stop().await;
}
