//! Controls Debian's Chromium through WebDriver, for the dashboard tests.

use crate::chromium::{Chromium, PHONE_WIDTH, Screen};
use fantoccini::elements::Element;
use fantoccini::{Client, Locator};
use serde_json::{Value, json};
use std::time::Duration;
use swarmlite_tests::{Outcome, wait};

/// How long to wait for an expected element or text to appear on the page.
pub(crate) const TIMEOUT: Duration = Duration::from_secs(60);

/// A browser window. Two that are open at the same time belong to different processes, and share nothing.
pub(crate) struct Browser {
    client: Client,
    chromium: Chromium,
}

// === impl Browser ===

impl Browser {
    /// Opens a blank window.
    pub(crate) async fn open() -> Outcome<Browser> {
        Chromium::acquire(Screen::Desktop).await.map(|(chromium, client)| Browser { client, chromium })
    }

    /// Opens a blank window that emulates a phone's screen.
    pub(crate) async fn open_phone() -> Outcome<Browser> {
        Chromium::acquire(Screen::Phone).await.map(|(chromium, client)| Browser { client, chromium })
    }

    pub(crate) async fn navigate(&self, address: &str) -> Outcome<()> {
        self.client.goto(address).await.map_err(|error| format!("{address}: {error}"))
    }

    /// Runs JavaScript in the page and returns its result.
    pub(crate) async fn run_script(&self, script: &str) -> Outcome<Value> {
        self.client.execute(script, Vec::new()).await.map_err(|error| format!("{script}: {error}"))
    }

    /// Waits for a button or link with this text, and clicks it.
    pub(crate) async fn click(&self, text: &str) -> Outcome<()> {
        let path = format!("//*[self::button or self::a][normalize-space()='{text}']");
        let condition = format!("a click on {text:?}");
        let clicked = wait::until(&condition, TIMEOUT, || async {
            let found = self.client.find(Locator::XPath(&path)).await.map_err(|error| error.to_string())?;
            // Clicking a disabled element has no effect, so retry.
            match found.is_enabled().await {
                Ok(true) => found.click().await.map_err(|error| error.to_string()),
                other => Err(format!("{other:?}")),
            }
        });
        clicked.await
    }

    /// Waits for a field of the open dialog. The browser fires a dialog's `close` event asynchronously, so the page may
    /// briefly still contain the previous dialog instead of the new dialog.
    async fn field(&self, name: &str) -> Outcome<Element> {
        let selector = format!("dialog[open] [name='{name}']");
        let condition = format!("a dialog has the field {name:?}");
        let found = wait::until(&condition, TIMEOUT, || async {
            self.client.find(Locator::Css(&selector)).await.map_err(|error| error.to_string())
        });
        found.await
    }

    /// Replaces the text in a dialog's field.
    pub(crate) async fn fill(&self, name: &str, text: &str) -> Outcome<()> {
        let field = self.field(name).await?;
        field.clear().await.map_err(|error| error.to_string())?;
        field.send_keys(text).await.map_err(|error| error.to_string())
    }

    /// Toggles a dialog's checkbox.
    pub(crate) async fn toggle(&self, name: &str) -> Outcome<()> {
        self.field(name).await?.click().await.map_err(|error| error.to_string())
    }

    /// Returns the value of a dialog's field.
    pub(crate) async fn field_value(&self, name: &str) -> Outcome<String> {
        let value = self.field(name).await?.prop("value").await.map_err(|error| error.to_string())?;
        value.ok_or_else(|| format!("{name} is not an input field"))
    }

    /// Waits until the open dialog contains all of `texts`. If no dialog is open, checks the page instead.
    pub(crate) async fn wait_for_text(&self, texts: &[&str]) -> Outcome<()> {
        let condition = format!("the page shows {texts:?}");
        let visible = wait::until(&condition, TIMEOUT, || async {
            let text = self
                .run_script(
                    "return (document.querySelector('dialog[open]') ?? document.querySelector('main')).innerText",
                )
                .await?;
            let text = text.as_str().unwrap_or_default();
            texts.iter().all(|expected| text.contains(expected)).then_some(()).ok_or_else(|| text.to_owned())
        });
        visible.await
    }

    /// Checks that the page and any open dialog fit the width of a phone, without clipping or horizontal scrolling.
    pub(crate) async fn assert_fits_phone(&self) -> Outcome<()> {
        let script = "const all = [...document.querySelectorAll('html, header, nav, .table, .panel, dialog[open]')];
            const wide = all.filter((box) => box.scrollWidth > box.clientWidth + 1);
            return [innerWidth, wide.map((box) => `${location.hash} ${box.tagName}.${box.className}`)]";
        assert_eq!(self.run_script(script).await?, json!([PHONE_WIDTH, []]));
        Ok(())
    }

    pub(crate) async fn close(self) -> Outcome<()> {
        self.chromium.release(&self.client).await
    }
}
