//! `/swarmlite/logins`: credentials for using the dashboard without a certificate. A login's secret is returned once,
//! at creation. The swarm stores only a digest of the secret.

use crate::Api;
use crate::extensions::tokens::{change_cluster, issue, ttl};
use crate::transport::reply::{Reply, json, json_bytes, json_with};
use crate::transport::request::Request;
use control::change::login::{self, NewLogin};
use convert::lookup;
use convert::rejection::no_cluster;
use docker_api::{Failure, GoTime, LoginCreateRequest, LoginCreateResponse, LoginSummary};
use http::StatusCode;
use model::{Cluster, Login, Timestamp};

/// The maximum length of a login's name.
const NAME_CHARS_MAX: usize = 64;

/// `GET /swarmlite/logins`
pub(crate) async fn list(api: &Api, request: &Request) -> Result<Reply, Failure> {
    let snapshot = api.read(request).await?;
    let cluster = snapshot.cluster().ok_or_else(no_cluster)?;
    let mut live: Vec<_> = live(cluster, api.now()).collect();
    live.sort_by_key(|(_, login)| login.created_at);
    let shown: Vec<LoginSummary> = live.into_iter().map(|(id, login)| summary(id, login)).collect();
    Ok(json(&shown))
}

fn live(cluster: &Cluster, now: Timestamp) -> impl Iterator<Item = (&String, &Login)> {
    cluster.security.logins.iter().filter(move |(_, login)| !login.is_expired(now))
}

fn summary(id: &str, login: &Login) -> LoginSummary {
    let time = |t: Timestamp| GoTime::from_unix_ns(t.0);
    LoginSummary {
        id: id.to_owned(),
        name: login.name.clone(),
        viewer: login.is_viewer,
        created_at: time(login.created_at),
        expires_at: login.expires_at.map(time),
    }
}

/// `POST /swarmlite/logins`
pub(crate) async fn create(api: &Api, mut request: Request) -> Result<Reply, Failure> {
    let new = parse_request(request.json().await?)?;
    let created = issue(api, |cluster, id, now, rand| login::create(cluster, id, &new, now, rand)).await;
    created.map(|(id, login)| json_with(StatusCode::CREATED, &LoginCreateResponse { id, login }))
}

/// `DELETE /swarmlite/logins/{id}`
pub(crate) async fn revoke(api: &Api, named: &str) -> Result<Reply, Failure> {
    change_cluster(api, |cluster, now| {
        let by_name = live(cluster, now).find(|(_, login)| login.name == named).map(|(id, _)| id);
        let by_id = live(cluster, now).map(|(id, _)| id).filter(|id| id.starts_with(named));
        // Prefer the name, because a short name could also match the ID prefix of other logins.
        let id = by_name.map_or_else(|| lookup::unique("login", named, by_id), Ok)?;
        Ok(login::revoke(cluster, id, now))
    })
    .await?;
    Ok(json_bytes(StatusCode::NO_CONTENT, ""))
}

fn parse_request(sent: LoginCreateRequest) -> Result<NewLogin, Failure> {
    let name = sent.name.trim();
    if name.is_empty() || name.chars().count() > NAME_CHARS_MAX || name.contains(char::is_control) {
        return Err(Failure::invalid(format_args!(
            "invalid login name: it must have 1 to {NAME_CHARS_MAX} characters and no control characters"
        )));
    }
    Ok(NewLogin { name: name.to_owned(), is_viewer: sent.viewer, ttl: ttl(sent.ttl, "login")? })
}
