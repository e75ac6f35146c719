//! What a manager is asked when somebody changes something.

use crate::manager::{Answer, Manager, id};
use serde_json::json;
use swarmlite_tests::Outcome;

/// A change that can be made, and what comes of it.
fn planned() -> Answer {
    let forecast = json!({
        "Changes": 1, "Objects": ["something changes"], "Services": [], "Unplaced": [], "Landing": [], "Steps": [],
        "Notes": [],
    });
    Answer::json(200, &forecast)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_node_that_was_lost_is_removed_only_while_it_is() -> Outcome<()> {
    let node = json!({
        "ID": id('n', 1), "Name": "lost", "Role": "worker", "State": "down", "Availability": "active",
        "NanoCPUs": 1, "MemoryBytes": 1, "FreeNanoCPUs": 1, "FreeMemoryBytes": 1,
    });
    let picture = json!({"All": true, "Nodes": [node]});
    let manager = Manager::new(picture, |asked| asked.starts_with("DELETE ").then(planned));
    let dir = tempfile::tempdir().map_err(|error| error.to_string())?;
    let lost = id('n', 1);
    let browser = manager.open(dir.path(), &format!("node/{lost}")).await?;
    browser.click("Remove").await?;
    browser.click("Forget lost").await?;
    // With `force` it would be thrown out, too, when it has come back meanwhile.
    assert_eq!(manager.hears("DELETE").await?, format!("DELETE /nodes/{lost}?plan=1"));
    assert_eq!(manager.hears("DELETE").await?, format!("DELETE /nodes/{lost}"));
    browser.close().await
}

/// What is said to whoever makes a service.
fn of_creation(asked: &str) -> Option<Answer> {
    let is_taken = asked.contains("\"Name\":\"taken\"");
    let answer = || if is_taken { Answer::json(409, &json!({"message": "somebody has this name"})) } else { planned() };
    asked.starts_with("POST /services/create?plan=1").then(answer)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn what_was_typed_is_there_until_the_change_is_made() -> Outcome<()> {
    let manager = Manager::new(json!({"All": true}), of_creation);
    let dir = tempfile::tempdir().map_err(|error| error.to_string())?;
    let browser = manager.open(dir.path(), "services").await?;
    browser.click("New service").await?;
    browser.fill("name", "taken").await?;
    browser.fill("image", "my/web:1").await?;
    browser.click("Show what would happen").await?;
    browser.shows(&["somebody has this name"]).await?;
    browser.click("Back").await?;
    browser.fill("name", "web").await?;
    browser.click("Show what would happen").await?;
    browser.shows(&["something changes"]).await?;
    // As when the network goes away just then.
    browser.run("window.fetch = () => Promise.reject(new TypeError('Failed to fetch'))").await?;
    browser.click("Make web").await?;
    browser.shows(&["may or may not have been done"]).await?;
    browser.click("Back").await?;
    assert_eq!(browser.typed("image").await?, "my/web:1");
    browser.close().await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn who_does_not_wait_for_a_change_is_told_that_it_has_failed() -> Outcome<()> {
    let manager = Manager::new(json!({"All": true}), of_creation);
    let dir = tempfile::tempdir().map_err(|error| error.to_string())?;
    let browser = manager.open(dir.path(), "nodes").await?;
    browser.click("Services").await?;
    browser.click("New service").await?;
    browser.fill("name", "web").await?;
    browser.fill("image", "my/web:1").await?;
    // The change itself is under way until it is said to fail.
    let held = "const { fetch } = window;
        window.fetch = (path, how) => path === '/api/services/create'
            ? new Promise((_, fail) => (window.fail = fail)) : fetch(path, how)";
    browser.run(held).await?;
    for (leave, there) in [("document.querySelector('dialog[open]').close()", "Services"), ("history.back()", "Nodes")]
    {
        browser.click("Show what would happen").await?;
        browser.click("Make web").await?;
        browser.run(leave).await?;
        browser.shows(&[there]).await?;
        browser.run("window.fail(new TypeError('Failed to fetch'))").await?;
        browser.shows(&["may or may not have been done"]).await?;
        browser.click("Back").await?;
    }
    assert_eq!(browser.typed("image").await?, "my/web:1");
    browser.close().await
}

/// A service whose tasks have this image.
fn with_image(image: &str) -> Answer {
    let service = json!({
        "Version": {"Index": 7},
        "Spec": {"Name": "web", "TaskTemplate": {"ContainerSpec": {"Image": image}}},
    });
    Answer::json(200, &service)
}

/// What is said to whoever gives a service an image: a registry has a newer one, and keeps another to itself.
fn of_images(asked: &str) -> Option<Answer> {
    let image =
        json!({"Descriptor": {"digest": "sha256:bbbb"}, "Platforms": [{"architecture": "amd64", "os": "linux"}]});
    let (method, rest) = asked.split_once(" /")?;
    match (method, rest.split(['/', '?']).next()?) {
        ("GET", "services") => Some(with_image("my/web:1@sha256:aaaa")),
        ("GET", "distribution") if rest.contains("private") => Some(Answer::json(401, &json!({"message": "no"}))),
        ("GET", "distribution") => Some(Answer::json(200, &image)),
        ("POST", "services") => Some(planned()),
        _ => None,
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_service_gets_what_its_tag_stands_for_now() -> Outcome<()> {
    let web = id('s', 1);
    let service =
        json!({"ID": web, "Name": "web", "Mode": "replicated", "Replicas": 1, "Image": "my/web:1@sha256:aaaa"});
    let manager = Manager::new(json!({"All": true, "Services": [service]}), of_images);
    let dir = tempfile::tempdir().map_err(|error| error.to_string())?;
    let browser = manager.open(dir.path(), &format!("service/{web}")).await?;
    browser.click("Update").await?;
    browser.click("Show what would happen").await?;
    let sent = manager.hears("POST /services/").await?;
    assert!(sent.contains("\"my/web:1@sha256:bbbb\"") && sent.contains("\"Architecture\":\"amd64\""), "{sent}");
    browser.click("Back").await?;
    browser.fill("image", "my/private:1").await?;
    browser.click("Show what would happen").await?;
    browser.shows(&["The registry has refused to say which version my/private:1 is now", "something changes"]).await?;
    let sent = manager.hears("POST /services/").await?;
    assert!(sent.contains("\"my/private:1\""), "{sent}");
    // The registry's no was none to the page.
    browser.click("Back").await?;
    manager.revoke();
    browser.click("Show what would happen").await?;
    browser.shows(&["log in"]).await?;
    browser.click("Back").await?;
    browser.click("Cancel").await?;
    browser.shows(&["The login has ended."]).await?;
    browser.close().await
}

/// Images that services have and no registry gives a digest of: what is said of that, and what is sent then.
const WITHOUT_DIGEST: [[&str; 3]; 3] = [
    ["my/private:1@sha256:aaaa", "The registry has refused", "\"Image\":\"my/private:1\""],
    // With the same image, the tasks have to be others to pull it.
    ["my/private:1", "The registry has refused", "\"ForceUpdate\":1"],
    ["my/away:1@sha256:aaaa", "the service keeps the version that it has", "\"Image\":\"my/away:1@sha256:aaaa\""],
];

/// What is said to whoever pulls one of them again. The engine passes a registry's no on as a failure of its own.
fn without_digest(asked: &str) -> Option<Answer> {
    let failed = |why: &str| Answer::json(500, &json!({"message": format!("Head \"https://registry/v2/\": {why}")}));
    let (method, rest) = asked.split_once(" /")?;
    match (method, rest.split(['/', '?']).next()?) {
        ("GET", "services") => {
            let number = (0..WITHOUT_DIGEST.len()).find(|number| rest.contains(&id('s', *number)))?;
            Some(with_image(WITHOUT_DIGEST[number][0]))
        }
        ("GET", "distribution") if rest.contains("private") => Some(failed("denied")),
        ("GET", "distribution") => Some(failed("dial tcp: connect: permission denied")),
        ("POST", "services") => Some(planned()),
        _ => None,
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_tag_goes_without_its_digest_when_the_registry_refuses() -> Outcome<()> {
    let service = |(number, [image, ..]): (usize, &[&str; 3])| {
        let name = format!("web{number}");
        json!({"ID": id('s', number), "Name": name, "Mode": "replicated", "Replicas": 1, "Image": image})
    };
    let services: Vec<_> = WITHOUT_DIGEST.iter().enumerate().map(service).collect();
    let manager = Manager::new(json!({"All": true, "Services": services}), without_digest);
    let dir = tempfile::tempdir().map_err(|error| error.to_string())?;
    let browser = manager.open(dir.path(), "services").await?;
    for (number, [_, said, expected]) in WITHOUT_DIGEST.iter().enumerate() {
        browser.click("Services").await?;
        browser.click(&format!("web{number}")).await?;
        browser.click("Update").await?;
        browser.click("Show what would happen").await?;
        browser.shows(&[said, "something changes"]).await?;
        let sent = manager.hears("POST /services/").await?;
        assert!(sent.contains(expected), "{sent}");
        browser.click("Back").await?;
        browser.click("Cancel").await?;
    }
    browser.close().await
}
