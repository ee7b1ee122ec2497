//! Headless Chromium, driven through its WebDriver.
use std::io::{BufRead, BufReader};
use std::process::{Child, Command, Stdio};
use std::time::Duration;

use serde_json::{Value, json};
use tokio::net::TcpStream;

/// Generous: a browser takes its time.
const PATIENCE: Duration = Duration::from_mins(1);

pub(super) struct Browser {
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
    pub(super) async fn start() -> Option<Self> {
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
        let stdout = BufReader::new(driver.stdout.take().expect("piped")).lines();
        let port = stdout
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
            // The hidden pages of the address bar take more processor time than the rest of the start.
            "--disable-features=WebUIOmniboxPopup,WebUIOmniboxAimPopup",
            "--window-size=1280,900",
        ];
        let mut arguments: Vec<String> = arguments.map(str::to_owned).to_vec();
        arguments.push(format!("--user-data-dir={}", browser.profile.path().display()));
        let wanted = json!({ "capabilities": { "alwaysMatch": { "acceptInsecureCerts": true, "goog:chromeOptions": { "args": arguments } } } });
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

    pub(super) async fn command(&self, path: &str, body: Value) -> Value {
        self.send("POST", &format!("/session/{}/{path}", self.session), &body).await
    }

    /// The value of a piece of JavaScript.
    pub(super) async fn run(&self, script: &str) -> Value {
        self.command("execute/sync", json!({ "script": script, "args": [] })).await
    }

    /// Moves the pointer into the middle of an element, once it is there.
    pub(super) async fn point_at(&self, selector: &str) {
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
    pub(super) async fn find_in_chart(&self, id: &str, wanted: &str) {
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
    pub(super) async fn wait(&self, what: &str) {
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
            // Pause: the browser is asked again, and needs the processor for the page meanwhile.
            tokio::time::sleep(Duration::from_millis(40)).await;
        }
    }

    /// Goes to a URL. If only its fragment differs, the page is not loaded again.
    pub(super) async fn open(&self, url: &str) {
        self.command("url", json!({ "url": url })).await;
    }

    /// Presses `back`, `forward` or `refresh`.
    pub(super) async fn press(&self, button: &str) {
        self.command(button, json!({})).await;
    }

    pub(super) async fn close(self) {
        self.send("DELETE", &format!("/session/{}", self.session), &Value::Null).await;
    }

    /// Waits for a visible element that contains this text.
    pub(super) async fn see(&self, selector: &str, text: &str) {
        self.wait(&visible(selector, text)).await;
    }

    /// Whether there is such an element now.
    pub(super) async fn shows(&self, selector: &str, text: &str) -> bool {
        self.run(&format!("return !!{}", visible(selector, text))).await == true
    }

    /// Clicks on such an element, once it is there.
    pub(super) async fn click(&self, selector: &str, text: &str) {
        self.wait(&format!("[{}].some((e) => e && (e.click(), true))", visible(selector, text)))
            .await;
    }

    /// Fills fields, which are named by their ids, and submits the form of the last one.
    pub(super) async fn submit(&self, fields: &[(&str, &str)]) {
        let script = format!(
            "let field; for (const [id, value] of {}) {{ field = document.getElementById(id); field.value = value; }} \
             field.form.requestSubmit()",
            json!(fields)
        );
        self.run(&script).await;
    }

    /// Waits until the fragment of the URL is this one.
    pub(super) async fn is_at(&self, fragment: &str) {
        self.wait(&format!("location.hash === {}", json!(fragment))).await;
    }

    /// Checks the present view: light and dark, wide and narrow, keyboard, and nothing from elsewhere.
    pub(super) async fn looks_right(&self) {
        let mut backgrounds = Vec::new();
        for value in ["light", "dark"] {
            let features = json!([{ "name": "prefers-color-scheme", "value": value }]);
            self.emulate("setEmulatedMedia", json!({ "features": features })).await;
            backgrounds
                .push(self.run("return getComputedStyle(document.body).backgroundColor").await);
        }
        assert_ne!(backgrounds[0], backgrounds[1]);
        for width in [360, 390, 1280] {
            self.resize(width).await;
            // Nothing scrolls sideways or sticks out, once the charts have followed the new width.
            let fits = format!(
                "document.documentElement.scrollWidth <= {width} && \
                 [...document.querySelectorAll('.card')].every((card) => card.scrollWidth <= card.clientWidth)"
            );
            self.wait(&fits).await;
        }
        let unlabelled = "return [...document.querySelectorAll('input, select, textarea')].filter((e) => !e.labels.length).length";
        assert_eq!(self.run(unlabelled).await, 0);
        let focusable = "const all = [...document.querySelectorAll('a, input, select, button, summary, [tabindex]')]; \
                         return all.every((e) => { e.focus(); return document.activeElement === e || e.disabled || !e.checkVisibility() })";
        assert_eq!(self.run(focusable).await, true, "all by keyboard");
        let elsewhere = "return performance.getEntriesByType('resource').map((e) => e.name) \
                         .filter((url) => !url.startsWith(location.origin + '/') && !url.startsWith('data:'))";
        assert_eq!(self.run(elsewhere).await, json!([]), "nothing is loaded from elsewhere");
    }

    pub(super) async fn resize(&self, width: u32) {
        let screen =
            json!({ "width": width, "height": 900, "deviceScaleFactor": 1, "mobile": width < 400 });
        self.emulate("setDeviceMetricsOverride", screen).await;
    }

    async fn emulate(&self, what: &str, params: Value) {
        let command = json!({ "cmd": format!("Emulation.{what}"), "params": params });
        self.command("goog/cdp/execute", command).await;
    }
}

/// JavaScript for the first visible element that contains a text.
fn visible(selector: &str, text: &str) -> String {
    let selector = json!(selector);
    let text = json!(text);
    format!(
        "[...document.querySelectorAll({selector})].find((e) => e.checkVisibility() && e.textContent.includes({text}))"
    )
}
