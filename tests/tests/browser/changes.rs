//! Browser tests that change the swarm through the dashboard. They check the requests that a mock manager receives, and
//! how the dashboard reports failures.

use crate::manager::{MockManager, MockResponse, id};
use serde_json::json;
use swarmlite_tests::Outcome;

/// Returns a dry-run (`?plan=1`) response with one change.
fn plan_response() -> MockResponse {
    let plan = json!({
        "Changes": 1, "Objects": ["something changes"], "Services": [], "Unplaced": [], "Landing": [], "Steps": [],
        "Notes": [],
    });
    MockResponse::json(200, &plan)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "requires chromedriver"]
async fn removing_a_down_node_does_not_force() -> Outcome<()> {
    let node = json!({
        "ID": id('n', 1), "Name": "lost", "Role": "worker", "State": "down", "Availability": "active",
        "NanoCPUs": 1, "MemoryBytes": 1, "FreeNanoCPUs": 1, "FreeMemoryBytes": 1,
    });
    let state = json!({"All": true, "Nodes": [node]});
    let manager = MockManager::new(state, |request| request.starts_with("DELETE ").then(plan_response));
    let lost = id('n', 1);
    let browser = manager.open(&format!("node/{lost}")).await?;
    browser.click("Remove").await?;
    browser.click("Remove lost").await?;
    // With `force`, the node would be removed even if it had come back in the meantime.
    assert_eq!(manager.wait_for_request("DELETE").await?, format!("DELETE /nodes/{lost}?plan=1"));
    assert_eq!(manager.wait_for_request("DELETE").await?, format!("DELETE /nodes/{lost}"));
    browser.close().await
}

/// Responds to dry runs of service creation. The name `taken` causes a conflict.
fn respond_to_create(request: &str) -> Option<MockResponse> {
    let is_taken = request.contains("\"Name\":\"taken\"");
    let response = || {
        if is_taken { MockResponse::json(409, &json!({"message": "the name is in use"})) } else { plan_response() }
    };
    request.starts_with("POST /services/create?plan=1").then(response)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "requires chromedriver"]
async fn form_keeps_input_after_a_failed_change() -> Outcome<()> {
    let manager = MockManager::new(json!({"All": true}), respond_to_create);
    let browser = manager.open("services").await?;
    browser.click("New service").await?;
    browser.fill("name", "taken").await?;
    browser.fill("image", "my/web:1").await?;
    browser.click("Preview changes").await?;
    browser.wait_for_text(&["the name is in use"]).await?;
    browser.click("Back").await?;
    browser.fill("name", "web").await?;
    browser.click("Preview changes").await?;
    browser.wait_for_text(&["something changes"]).await?;
    // Simulate a network failure at this moment.
    browser.run_script("window.fetch = () => Promise.reject(new TypeError('Failed to fetch'))").await?;
    browser.click("Create web").await?;
    browser.wait_for_text(&["may or may not have been applied"]).await?;
    browser.click("Back").await?;
    assert_eq!(browser.field_value("image").await?, "my/web:1");
    browser.close().await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "requires chromedriver"]
async fn failure_is_shown_after_leaving_the_dialog() -> Outcome<()> {
    let manager = MockManager::new(json!({"All": true}), respond_to_create);
    let browser = manager.open("nodes").await?;
    browser.click("Services").await?;
    browser.click("New service").await?;
    browser.fill("name", "web").await?;
    browser.fill("image", "my/web:1").await?;
    // Keep the create request pending until the test makes it fail.
    let script = "const { fetch } = window;
        window.fetch = (path, how) => path === '/api/services/create'
            ? new Promise((_, fail) => (window.fail = fail)) : fetch(path, how)";
    browser.run_script(script).await?;
    for (leave, page) in [("document.querySelector('dialog[open]').close()", "Services"), ("history.back()", "Nodes")] {
        browser.click("Preview changes").await?;
        browser.click("Create web").await?;
        browser.run_script(leave).await?;
        browser.wait_for_text(&[page]).await?;
        browser.run_script("window.fail(new TypeError('Failed to fetch'))").await?;
        browser.wait_for_text(&["may or may not have been applied"]).await?;
        browser.click("Back").await?;
    }
    assert_eq!(browser.field_value("image").await?, "my/web:1");
    browser.close().await
}

/// Returns a service with this image.
fn service_response(image: &str) -> MockResponse {
    let service = json!({
        "Version": {"Index": 7},
        "Spec": {"Name": "web", "TaskTemplate": {"ContainerSpec": {"Image": image}}},
    });
    MockResponse::json(200, &service)
}

/// Responds to image updates. The registry has a newer digest for one image, and denies access to another.
fn respond_to_image_update(request: &str) -> Option<MockResponse> {
    let image =
        json!({"Descriptor": {"digest": "sha256:bbbb"}, "Platforms": [{"architecture": "amd64", "os": "linux"}]});
    let (method, rest) = request.split_once(" /")?;
    match (method, rest.split(['/', '?']).next()?) {
        ("GET", "services") => Some(service_response("my/web:1@sha256:aaaa")),
        ("GET", "distribution") if rest.contains("private") => Some(MockResponse::json(401, &json!({"message": "no"}))),
        ("GET", "distribution") => Some(MockResponse::json(200, &image)),
        ("POST", "services") => Some(plan_response()),
        _ => None,
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "requires chromedriver"]
async fn update_resolves_the_tag_to_its_current_digest() -> Outcome<()> {
    let web = id('s', 1);
    let service =
        json!({"ID": web, "Name": "web", "Mode": "replicated", "Replicas": 1, "Image": "my/web:1@sha256:aaaa"});
    let manager = MockManager::new(json!({"All": true, "Services": [service]}), respond_to_image_update);
    let browser = manager.open(&format!("service/{web}")).await?;
    browser.click("Update").await?;
    browser.click("Preview changes").await?;
    let sent = manager.wait_for_request("POST /services/").await?;
    assert!(sent.contains("\"my/web:1@sha256:bbbb\"") && sent.contains("\"Architecture\":\"amd64\""), "{sent}");
    browser.click("Back").await?;
    browser.fill("image", "my/private:1").await?;
    browser.click("Preview changes").await?;
    browser.wait_for_text(&["The registry denied access to my/private:1.", "something changes"]).await?;
    let sent = manager.wait_for_request("POST /services/").await?;
    assert!(sent.contains("\"my/private:1\""), "{sent}");
    // The registry's 401 must not end the dashboard session.
    browser.click("Back").await?;
    browser.wait_for_text(&["Preview changes"]).await?;
    manager.revoke();
    // The page's next poll learns of that, and closes the form.
    browser.wait_for_text(&["Your session has ended."]).await?;
    browser.close().await
}

/// Images whose digest cannot be resolved. Each entry is `[image, expected dialog text, expected text in the update
/// request]`.
const WITHOUT_DIGEST: [[&str; 3]; 3] = [
    ["my/private:1@sha256:aaaa", "The registry denied access", "\"Image\":\"my/private:1\""],
    // The image reference does not change. Only `ForceUpdate` causes new tasks to start and pull the image again.
    ["my/private:1", "The registry denied access", "\"ForceUpdate\":1"],
    ["my/away:1@sha256:aaaa", "the service keeps its current version", "\"Image\":\"my/away:1@sha256:aaaa\""],
];

/// Responds to updates of the [`WITHOUT_DIGEST`] images. Here, the mock engine returns status 500 instead of 401 when
/// the registry denies access, as a real engine can.
fn respond_without_digest(request: &str) -> Option<MockResponse> {
    let failed =
        |reason: &str| MockResponse::json(500, &json!({"message": format!("Head \"https://registry/v2/\": {reason}")}));
    let (method, rest) = request.split_once(" /")?;
    match (method, rest.split(['/', '?']).next()?) {
        ("GET", "services") => {
            let number = (0..WITHOUT_DIGEST.len()).find(|number| rest.contains(&id('s', *number)))?;
            Some(service_response(WITHOUT_DIGEST[number][0]))
        }
        ("GET", "distribution") if rest.contains("private") => Some(failed("denied")),
        ("GET", "distribution") => Some(failed("dial tcp: connect: permission denied")),
        ("POST", "services") => Some(plan_response()),
        _ => None,
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "requires chromedriver"]
async fn update_drops_the_digest_if_registry_denies_access() -> Outcome<()> {
    let service = |(number, [image, ..]): (usize, &[&str; 3])| {
        let name = format!("web{number}");
        json!({"ID": id('s', number), "Name": name, "Mode": "replicated", "Replicas": 1, "Image": image})
    };
    let services: Vec<_> = WITHOUT_DIGEST.iter().enumerate().map(service).collect();
    let manager = MockManager::new(json!({"All": true, "Services": services}), respond_without_digest);
    let browser = manager.open("services").await?;
    for (number, [_, message, expected]) in WITHOUT_DIGEST.iter().enumerate() {
        browser.click("Services").await?;
        browser.click(&format!("web{number}")).await?;
        browser.click("Update").await?;
        browser.click("Preview changes").await?;
        browser.wait_for_text(&[message, "something changes"]).await?;
        let sent = manager.wait_for_request("POST /services/").await?;
        assert!(sent.contains(expected), "{sent}");
        browser.click("Back").await?;
        browser.click("Cancel").await?;
    }
    browser.close().await
}
