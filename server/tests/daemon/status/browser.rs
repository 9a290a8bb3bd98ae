//! [`Browser`]: one tab of headless Chromium, driven by the DevTools protocol over a pipe.

use std::process::Stdio;

use base64::Engine;
use kelson_launcher::{PATIENCE, eventually, skip};
use serde_json::{Value, json};
use tokio::io::{AsyncBufReadExt, AsyncWriteExt, BufReader};
use tokio::process::{Child, ChildStdin, ChildStdout, Command};

const FLAGS: [&str; 11] = [
    "--headless",
    "--hide-scrollbars",
    "--remote-debugging-pipe",
    "--disable-gpu",
    "--disable-quic",
    "--disable-dev-shm-usage",
    "--disable-background-networking",
    "--disable-component-update",
    "--disable-sync",
    "--no-first-run",
    "--no-proxy-server",
];

pub struct Browser {
    process: Child,
    commands: ChildStdin,
    messages: BufReader<ChildStdout>,
    session: Value,
    last_id: u64,
    /// The requests that Chromium has aborted because another test has changed a network interface.
    aborted_requests: u64,
    /// Uncaught exceptions, dialogs and violations of the content security policy, so far.
    pub incidents: Vec<Value>,
    _profile: tempfile::TempDir,
}

impl Browser {
    /// Starts `KELSON_BROWSER`, or else the `chromium` in `PATH`. If there is neither, it calls [`skip`] and
    /// returns `None`.
    pub async fn start() -> Option<Self> {
        Self::start_for("127.0.0.1").await
    }

    /// As [`Browser::start`], for pages at `host`. The browser can reach no other, except that every name
    /// below `.test` is 127.0.0.1.
    pub async fn start_for(host: &str) -> Option<Self> {
        let program = std::env::var_os("KELSON_BROWSER").or_else(|| {
            let path = std::env::var_os("PATH")?;
            let mut files = std::env::split_paths(&path).map(|directory| directory.join("chromium"));
            files.find(|file| file.is_file()).map(Into::into)
        });
        let Some(program) = program else {
            skip("chromium in PATH, or KELSON_BROWSER");
            return None;
        };
        let profile = tempfile::tempdir().expect("scratch space");
        // SAFETY: a plain system call without arguments.
        let is_root = unsafe { libc::geteuid() } == 0;
        // Chromium reads commands from descriptor 3 and responds on 4.
        let mut process = Command::new("sh")
            .args(["-c", r#"exec "$0" "$@" 3<&0 4>&1 </dev/null >/dev/null 2>&1"#])
            .arg(program)
            .args(FLAGS)
            .arg(format!("--user-data-dir={}", profile.path().display()))
            .arg(format!("--host-resolver-rules=MAP *.test 127.0.0.1, MAP * ~NOTFOUND, EXCLUDE {host}"))
            .args(is_root.then_some("--no-sandbox"))
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .kill_on_drop(true)
            .spawn()
            .expect("a shell");
        let mut browser = Self {
            commands: process.stdin.take().expect("piped"),
            messages: BufReader::new(process.stdout.take().expect("piped")),
            process,
            session: Value::Null,
            last_id: 0,
            aborted_requests: 0,
            incidents: Vec::new(),
            _profile: profile,
        };
        let tab = browser.call("Target.createTarget", json!({ "url": "about:blank" })).await;
        let attach = json!({ "targetId": tab["targetId"], "flatten": true });
        browser.session = browser.call("Target.attachToTarget", attach).await["sessionId"].take();
        for method in ["Page.enable", "Runtime.enable", "Log.enable", "Page.bringToFront"] {
            browser.call(method, json!({})).await;
        }
        Some(browser)
    }

    /// Sends a command. Returns its result, or null if it failed.
    pub async fn call(&mut self, method: &str, params: Value) -> Value {
        self.last_id += 1;
        let mut command = json!({ "id": self.last_id, "method": method, "params": params });
        if !self.session.is_null() {
            command["sessionId"] = self.session.clone();
        }
        self.commands.write_all(format!("{command}\0").as_bytes()).await.expect("the browser runs");
        loop {
            let mut message = Vec::new();
            let reading = tokio::time::timeout(PATIENCE, self.messages.read_until(0, &mut message));
            reading.await.expect(method).expect("readable");
            assert_eq!(message.pop(), Some(0), "the browser has ended");
            let mut message: Value = serde_json::from_slice(&message).expect("JSON");
            if message["id"] == self.last_id {
                return message["result"].take();
            }
            let text = message["params"]["entry"]["text"].as_str().unwrap_or_default();
            self.aborted_requests += u64::from(text.contains("ERR_NETWORK_CHANGED"));
            let is_script = ["Runtime.exceptionThrown", "Page.javascriptDialogOpening"].map(Value::from);
            if is_script.contains(&message["method"]) || message["params"]["entry"]["source"] == "security" {
                self.incidents.push(message);
            }
        }
    }

    /// Loads `url`, and tries again while nothing listens there.
    pub async fn open(&mut self, url: &str) {
        eventually(url, async || {
            let aborted_before = self.aborted_requests;
            let loaded = self.call("Page.navigate", json!({ "url": url })).await;
            if loaded.is_null() || !loaded["errorText"].is_null() {
                return false;
            }
            // A page whose script was aborted stays empty, so it is loaded again.
            self.wait_until("document.readyState == 'complete'").await;
            self.aborted_requests == aborted_before
        })
        .await;
    }

    /// Presses Enter on the element that has the focus.
    pub async fn press_enter(&mut self) {
        for kind in ["keyDown", "keyUp"] {
            let key = json!({ "type": kind, "key": "Enter", "windowsVirtualKeyCode": 13, "text": "\r" });
            self.call("Input.dispatchKeyEvent", key).await;
        }
    }

    /// Waits for a current verdict that is "Healthy", or has only problems that a busy or full machine
    /// causes.
    pub async fn wait_until_healthy(&mut self) {
        let banners = "[...document.querySelectorAll('#health .banner')]";
        let is_fine = "(banner) => /^Healthy|disk of member .* is (slow|nearly full)/.test(banner.innerText)";
        self.wait_until(&format!("{banners}.length > 0 && {banners}.every({is_fine})")).await;
    }

    /// Fails if anything on the page calls the cluster healthy.
    pub async fn assert_not_healthy(&mut self) {
        let looks_healthy =
            "document.body.innerText.includes('Healthy') || !!document.querySelector('.banner.good')";
        assert_eq!(self.evaluate(looks_healthy).await, false);
    }

    /// Waits until neither the page nor a card or a banner on it is wider than its box.
    pub async fn wait_until_fitting(&mut self) {
        let boxes = "[document.documentElement, ...document.querySelectorAll('.card, .banner, .scroll')]";
        self.wait_until(&format!("{boxes}.every((box) => box.scrollWidth <= box.clientWidth)")).await;
    }

    /// Returns the value of a JavaScript expression; null if it throws, or if the page is being replaced.
    pub async fn evaluate(&mut self, expression: &str) -> Value {
        let params = json!({ "expression": expression, "returnByValue": true, "awaitPromise": true });
        self.call("Runtime.evaluate", params).await["result"]["value"].take()
    }

    /// Waits until `expression` is true.
    pub async fn wait_until(&mut self, expression: &str) {
        eventually(expression, async || self.evaluate(expression).await == true).await;
    }

    /// Waits until the element that `selector` matches is visible and has `text`.
    pub async fn wait_for(&mut self, selector: &str, text: &str) {
        let (element, text) = (format!("document.querySelector({})", json!(selector)), json!(text));
        self.wait_until(&format!("{element}.checkVisibility() && {element}.innerText.includes({text})"))
            .await;
    }

    /// Sets the size of the viewport and the preferred color scheme.
    pub async fn emulate(&mut self, width: u32, scheme: &str) {
        let metrics = json!({ "width": width, "height": 900, "deviceScaleFactor": 1, "mobile": false });
        self.call("Emulation.setDeviceMetricsOverride", metrics).await;
        let features = json!({ "features": [{ "name": "prefers-color-scheme", "value": scheme }] });
        self.call("Emulation.setEmulatedMedia", features).await;
        self.wait_until(&format!(
            "innerWidth === {width} && matchMedia('(prefers-color-scheme: {scheme})').matches"
        ))
        .await;
    }

    /// Saves a screenshot of the whole page in the directory `KELSON_SCREENSHOTS`, if that is set.
    pub async fn screenshot(&mut self, name: &str) {
        let Some(directory) = std::env::var_os("KELSON_SCREENSHOTS") else {
            return;
        };
        let shot = self.call("Page.captureScreenshot", json!({ "captureBeyondViewport": true })).await;
        let png = base64::engine::general_purpose::STANDARD.decode(shot["data"].as_str().expect("an image"));
        let file = std::path::Path::new(&directory).join(format!("{name}.png"));
        std::fs::write(file, png.expect("base64")).expect("writable");
    }

    /// Closes the pipe, at which Chromium exits, and waits for that so that its profile can be removed.
    /// Fails if the page has had an incident.
    pub async fn close(mut self) {
        assert_eq!(self.incidents, Vec::<Value>::new());
        drop(self.commands);
        // It is killed if it takes longer.
        let _ = tokio::time::timeout(PATIENCE / 10, self.process.wait()).await;
    }
}
