//! The route table, which specifies the required access level and the handler of every route. A request that matches no
//! route gets a 404, and reaches neither a handler nor the local engine.
//!
//! To add a route, add an entry here and write the handler that it names. In an entry's closure, `r` is the request,
//! and the last argument is the value of the first path parameter: an object's ID or name, as the client sent it.

use crate::access::rights::Permission;
use crate::engine_proxy::{archive, one_off, port_forward, secret_variables};
use crate::extensions::drills;
use crate::extensions::pushed_images;
use crate::extensions::stack_copies;
use crate::extensions::stats;
use crate::extensions::stop::{self, StopTarget};
use crate::extensions::volumes::{
    host_paths, operations, records, retired, setup, stack_backup, stack_restore, unrecorded,
};
use crate::extensions::{access, access_log, route_dns, route_list};
use crate::extensions::{alerts, change_set, commit, import, stack_deploy, stack_history, stack_state};
use crate::handlers::image_lookup;
use crate::handlers::logs::LogTarget;
use crate::handlers::networks::endpoints;
use crate::transport::caller::AccessLevel;
use crate::transport::request::{Path, Query, ReadFn, WriteFn};
use crate::{
    engine_proxy::attachable, engine_proxy::containers, engine_proxy::exec, extensions::backup, extensions::canary,
    extensions::diagnosis, extensions::joint_plan, extensions::logins, extensions::network_check,
    extensions::rebalance, extensions::simulate, extensions::tokens, extensions::watch, handlers::cluster,
    handlers::events, handlers::info, handlers::lock, handlers::logs, handlers::networks, handlers::nodes,
    handlers::secrets, handlers::service_update, handlers::services, handlers::system, handlers::tasks,
};
use Audience::{Admin, Deploy, Exec, Logs, Plan, Run, View, Viewer};
use http::Method;
use model::AccessRole;
use model::DependencyKind::{Config, Secret};

/// An entry of the route table.
#[derive(Debug, Clone, Copy)]
pub struct ApiRoute {
    /// The method.
    pub method: &'static str,
    /// The path without its version. `{x}` is one segment, `{x..}` one or more.
    pub path: &'static str,
    /// The minimum access level of a client without a grant.
    pub access: AccessLevel,
    /// The permission that a limited user needs. `None` denies the route to all of them.
    pub permission: Option<Permission>,
    /// Whether the audit log records the request even if it is not denied.
    pub audited: bool,
    /// The handler.
    pub(crate) handler: Handler,
    /// Whether `?plan=1` performs a dry run. Only for routes whose sole effect is to change the swarm's state.
    pub plannable: bool,
    /// Whether the response may be an open-ended stream. The number of such streams is limited.
    pub streaming: bool,
    /// Whether the connection may be upgraded to a tunnel to the engine. On other routes the upgrade headers are
    /// removed.
    pub upgrades: bool,
}

/// The handler of a route.
#[derive(Debug, Clone, Copy)]
pub(crate) enum Handler {
    /// Reads the swarm's state. Canceled if the client disconnects.
    Read(ReadFn),
    /// Changes the swarm. Runs to completion even if the client disconnects.
    Write(WriteFn),
    /// Proxies the request to the local engine.
    Engine,
    /// Combines the local engine and the swarm. The handler can forward the request with `Api::proxy` and rewrite the
    /// response. It can also serve objects that the engine does not know.
    Both(WriteFn),
}

/// The clients that may use a route, besides administrators.
#[derive(Clone, Copy)]
enum Audience {
    /// Nobody else.
    Admin,
    /// Viewers, who see the whole swarm. The handler need not hide anything from a limited user.
    Viewer,
    /// Viewers and all limited users.
    View,
    /// Limited users with the role `plan` or `deploy`.
    Plan,
    /// Limited users with the role `deploy`, or with `plan` for a dry run.
    Deploy,
    /// Limited users who may read logs.
    Logs,
    /// Limited users who may run commands.
    Exec,
    /// Limited users who may run commands and have the role `deploy`.
    Run,
}

const fn route(method: &'static str, path: &'static str, access: Audience, handler: Handler) -> ApiRoute {
    let (access, permission) = match access {
        Admin => (AccessLevel::Admin, None),
        Viewer => (AccessLevel::Viewer, None),
        View => (AccessLevel::Viewer, Some(Permission::Role(AccessRole::View))),
        Plan => (AccessLevel::Admin, Some(Permission::Role(AccessRole::Plan))),
        Deploy => (AccessLevel::Admin, Some(Permission::Role(AccessRole::Deploy))),
        Logs => (AccessLevel::Admin, Some(Permission::Logs)),
        Exec => (AccessLevel::Admin, Some(Permission::Exec)),
        Run => (AccessLevel::Admin, Some(Permission::Run)),
    };
    let audited = !matches!(method.as_bytes(), b"GET" | b"HEAD");
    ApiRoute { method, path, access, permission, audited, handler, plannable: false, streaming: false, upgrades: false }
}

const fn read(method: &'static str, path: &'static str, access: Audience, handler: ReadFn) -> ApiRoute {
    route(method, path, access, Handler::Read(handler))
}

const fn write(method: &'static str, path: &'static str, access: Audience, handler: WriteFn) -> ApiRoute {
    route(method, path, access, Handler::Write(handler))
}

const fn plannable(method: &'static str, path: &'static str, access: Audience, handler: WriteFn) -> ApiRoute {
    ApiRoute { plannable: true, ..write(method, path, access, handler) }
}

const fn engine(method: &'static str, path: &'static str, access: Audience) -> ApiRoute {
    route(method, path, access, Handler::Engine)
}

const fn both(method: &'static str, path: &'static str, access: Audience, handler: WriteFn) -> ApiRoute {
    route(method, path, access, Handler::Both(handler))
}

const fn streaming(row: ApiRoute) -> ApiRoute {
    ApiRoute { streaming: true, ..row }
}

/// Marks a read that reveals keys or files.
const fn audited(row: ApiRoute) -> ApiRoute {
    ApiRoute { audited: true, ..row }
}

/// Marks a request that changes nothing, or that is only a step of one that is audited.
const fn unaudited(row: ApiRoute) -> ApiRoute {
    ApiRoute { audited: false, ..row }
}

const fn tunnel(row: ApiRoute) -> ApiRoute {
    ApiRoute { streaming: true, upgrades: true, ..row }
}

/// All routes. A viewer (a read-only client) cannot read config data, files, logs or tokens, and cannot make the engine
/// contact a registry.
pub static TABLE: &[ApiRoute] = &[
    read("GET", "/_ping", View, |api, r, _| Box::pin(system::ping(api, r))),
    read("HEAD", "/_ping", View, |api, r, _| Box::pin(system::ping(api, r))),
    read("GET", "/version", View, |api, _, _| Box::pin(system::version(api))),
    read("GET", "/info", View, |api, r, _| Box::pin(info::info(api, r))),
    streaming(read("GET", "/events", View, |api, r, _| Box::pin(events::stream(api, r)))),
    // Viewers do not receive the join tokens.
    read("GET", "/swarm", View, |api, r, _| Box::pin(cluster::inspect(api, r))),
    audited(read("GET", "/swarm/unlockkey", Admin, |api, r, _| Box::pin(lock::unlock_key(api, r)))),
    write("POST", "/swarm/init", Admin, |api, r, _| Box::pin(cluster::init(api, r))),
    write("POST", "/swarm/join", Admin, |api, r, _| Box::pin(cluster::join(api, r))),
    write("POST", "/swarm/leave", Admin, |api, r, _| Box::pin(async move { cluster::leave(api, &r).await })),
    write("POST", "/swarm/unlock", Admin, |api, r, _| Box::pin(lock::unlock(api, r))),
    plannable("POST", "/swarm/update", Admin, |api, r, _| Box::pin(cluster::update(api, r))),
    read("GET", "/nodes", View, |api, r, _| Box::pin(nodes::list(api, r))),
    read("GET", "/nodes/{id}", View, |api, r, id| Box::pin(nodes::inspect(api, r, id))),
    plannable("DELETE", "/nodes/{id}", Admin, |api, r, id| Box::pin(async move { nodes::remove(api, &r, id).await })),
    plannable("POST", "/nodes/{id}/update", Admin, |api, r, id| Box::pin(nodes::update(api, r, id))),
    read("GET", "/services", View, |api, r, _| Box::pin(services::list(api, r))),
    plannable("POST", "/services/create", Deploy, |api, r, _| Box::pin(services::create(api, r))),
    read("GET", "/services/{id}", View, |api, r, id| Box::pin(services::inspect(api, r, id))),
    plannable("DELETE", "/services/{id}", Deploy, |api, _, id| Box::pin(services::remove(api, id))),
    plannable("POST", "/services/{id}/update", Deploy, |api, r, id| Box::pin(service_update::update(api, r, id))),
    streaming(read("GET", "/services/{id}/logs", Logs, |api, r, id| {
        Box::pin(logs::logs(api, r, LogTarget::Service(id)))
    })),
    read("GET", "/tasks", View, |api, r, _| Box::pin(tasks::list(api, r))),
    read("GET", "/tasks/{id}", View, |api, r, id| Box::pin(tasks::inspect(api, r, id))),
    streaming(read("GET", "/tasks/{id}/logs", Logs, |api, r, id| Box::pin(logs::logs(api, r, LogTarget::Task(id))))),
    // Responses never contain a secret's data.
    read("GET", "/secrets", View, |api, r, _| Box::pin(secrets::list(api, r, Secret))),
    plannable("POST", "/secrets/create", Deploy, |api, r, _| Box::pin(secrets::create(api, r, Secret))),
    read("GET", "/secrets/{id}", View, |api, r, id| Box::pin(secrets::inspect(api, r, Secret, id))),
    plannable("DELETE", "/secrets/{id}", Deploy, |api, r, id| {
        Box::pin(async move { secrets::remove(api, &r, Secret, id).await })
    }),
    plannable("POST", "/secrets/{id}/update", Deploy, |api, r, id| Box::pin(secrets::update(api, r, Secret, id))),
    // Responses always contain a config's data.
    read("GET", "/configs", Plan, |api, r, _| Box::pin(secrets::list(api, r, Config))),
    plannable("POST", "/configs/create", Deploy, |api, r, _| Box::pin(secrets::create(api, r, Config))),
    read("GET", "/configs/{id}", Plan, |api, r, id| Box::pin(secrets::inspect(api, r, Config, id))),
    plannable("DELETE", "/configs/{id}", Deploy, |api, r, id| {
        Box::pin(async move { secrets::remove(api, &r, Config, id).await })
    }),
    plannable("POST", "/configs/{id}/update", Deploy, |api, r, id| Box::pin(secrets::update(api, r, Config, id))),
    // Swarmlite extensions.
    read("GET", "/swarmlite/whoami", View, |api, _, _| Box::pin(async move { Ok(access::whoami(api)) })),
    read("GET", "/swarmlite/access", Admin, |api, r, _| Box::pin(access::list(api, r))),
    write("POST", "/swarmlite/access/{id}/grant", Admin, |api, r, user| Box::pin(access::grant(api, r, user))),
    write("POST", "/swarmlite/access/{id}/revoke", Admin, |api, r, user| Box::pin(access::revoke(api, r, user))),
    write("DELETE", "/swarmlite/access/{id}", Admin, |api, _, user| Box::pin(access::remove(api, user))),
    read("GET", "/swarmlite/audit", Admin, |api, r, _| Box::pin(access::audit(api, r))),
    read("GET", "/swarmlite/audit/full", Admin, |api, r, _| Box::pin(access::full_audit_parts(api, r))),
    read("GET", "/swarmlite/tokens", Viewer, |api, r, _| Box::pin(tokens::list(api, r))),
    write("POST", "/swarmlite/tokens", Admin, |api, r, _| Box::pin(tokens::create(api, r))),
    write("DELETE", "/swarmlite/tokens/{id}", Admin, |api, _, id| Box::pin(tokens::revoke(api, id))),
    read("GET", "/swarmlite/logins", Admin, |api, r, _| Box::pin(logins::list(api, r))),
    write("POST", "/swarmlite/logins", Admin, |api, r, _| Box::pin(logins::create(api, r))),
    write("DELETE", "/swarmlite/logins/{id}", Admin, |api, _, id| Box::pin(logins::revoke(api, id))),
    streaming(read("GET", "/swarmlite/watch", View, |api, r, _| Box::pin(watch::watch(api, r)))),
    read("GET", "/swarmlite/stats", View, |api, r, _| Box::pin(stats::stats(api, r))),
    read("GET", "/swarmlite/stats/history", View, |api, r, _| Box::pin(stats::history(api, r))),
    read("GET", "/swarmlite/metrics", Viewer, |api, _, _| Box::pin(stats::metrics(api))),
    read("GET", "/swarmlite/gossip", Viewer, |api, _, _| Box::pin(async move { backup::gossip(api) })),
    write("POST", "/swarmlite/gossip/rotate", Admin, |api, _, _| Box::pin(backup::rotate(api))),
    write("POST", "/swarmlite/backup", Admin, |api, r, _| Box::pin(backup::create(api, r))),
    read("GET", "/swarmlite/services/{id}/why", View, |api, r, id| Box::pin(diagnosis::service(api, r, id))),
    read("GET", "/swarmlite/services/{id}/way", View, |api, r, id| Box::pin(diagnosis::network_path(api, r, id))),
    read("GET", "/swarmlite/services/{id}/canary", View, |api, r, id| Box::pin(canary::report(api, r, id))),
    plannable("POST", "/swarmlite/services/{id}/registry-auth", Deploy, |api, r, id| {
        Box::pin(service_update::renew_registry_auth(api, r, id))
    }),
    plannable("POST", "/swarmlite/services/{id}/promote", Deploy, |api, r, id| Box::pin(canary::promote(api, r, id))),
    plannable("POST", "/swarmlite/services/{id}/stop", Deploy, |api, r, id| {
        Box::pin(stop::stop(api, r, StopTarget::Service(id)))
    }),
    plannable("POST", "/swarmlite/services/{id}/start", Deploy, |api, r, id| {
        Box::pin(stop::start(api, r, StopTarget::Service(id)))
    }),
    plannable("POST", "/swarmlite/stacks/{id}/stop", Deploy, |api, r, id| {
        Box::pin(stop::stop(api, r, StopTarget::Stack(id)))
    }),
    plannable("POST", "/swarmlite/stacks/{id}/start", Deploy, |api, r, id| {
        Box::pin(stop::start(api, r, StopTarget::Stack(id)))
    }),
    plannable("POST", "/swarmlite/stacks/{id}/services/stop", Deploy, |api, r, id| {
        Box::pin(stop::stop(api, r, StopTarget::PartOfStack(id)))
    }),
    plannable("POST", "/swarmlite/stacks/{id}/services/start", Deploy, |api, r, id| {
        Box::pin(stop::start(api, r, StopTarget::PartOfStack(id)))
    }),
    plannable("POST", "/swarmlite/services/{id}/run", Run, |api, r, id| Box::pin(one_off::create(api, r, Some(id)))),
    plannable("POST", "/swarmlite/runs", Run, |api, r, _| Box::pin(one_off::create(api, r, None))),
    unaudited(streaming(write("POST", "/swarmlite/runs/{id}/attach", Run, |api, r, id| {
        Box::pin(one_off::attach(api, r, id))
    }))),
    unaudited(write("POST", "/swarmlite/runs/{id}/renew", Run, |api, r, id| Box::pin(one_off::renew(api, r, id)))),
    unaudited(write("POST", "/swarmlite/runs/{id}/resize", Run, |api, r, id| Box::pin(one_off::resize(api, r, id)))),
    unaudited(write("POST", "/swarmlite/host-paths", Admin, |api, r, _| Box::pin(host_paths::find(api, r)))),
    // The handler writes the audit entries, and leaves out repetitions.
    unaudited(streaming(write("POST", "/swarmlite/services/{id}/port-forward", Exec, |api, r, id| {
        Box::pin(port_forward::connect(api, r, id))
    }))),
    read("GET", "/swarmlite/tasks/{id}/why", View, |api, r, id| Box::pin(diagnosis::task(api, r, id))),
    // Makes nodes send probes, but only to each other.
    unaudited(write("POST", "/swarmlite/networks/check", Admin, |api, r, _| Box::pin(network_check::check(api, r)))),
    unaudited(write("POST", "/swarmlite/doctor", Admin, |api, _, _| Box::pin(crate::extensions::doctor::examine(api)))),
    // A simulation changes nothing, but is as expensive as a change. It therefore requires an administrator.
    unaudited(write("POST", "/swarmlite/simulate", Admin, |api, r, _| Box::pin(simulate::simulate(api, r)))),
    unaudited(write("POST", "/swarmlite/validate", Plan, |api, r, _| Box::pin(change_set::validate(api, r)))),
    // Each changed object has its own audit entry.
    unaudited(write("POST", "/swarmlite/commit", Deploy, |api, r, _| Box::pin(commit::commit(api, r)))),
    unaudited(write("POST", "/swarmlite/restart", Deploy, |api, r, _| Box::pin(commit::commit(api, r)))),
    read("GET", "/swarmlite/status", View, |api, r, _| Box::pin(stack_state::status(api, r))),
    read("GET", "/swarmlite/stacks/{id}/state", Plan, |api, r, id| Box::pin(stack_state::state(api, r, id))),
    read("GET", "/swarmlite/stacks/{id}/deployment", View, |api, r, id| Box::pin(stack_state::deployment(api, r, id))),
    unaudited(write("POST", "/swarmlite/plan", Plan, |api, r, _| Box::pin(joint_plan::plan(api, r)))),
    unaudited(write("POST", "/swarmlite/stacks/{id}/deploy", Plan, |api, r, id| {
        Box::pin(stack_deploy::deploy(api, r, id))
    })),
    unaudited(write("POST", "/swarmlite/stacks/{id}/rollback", Plan, |api, r, id| {
        Box::pin(stack_deploy::rollback(api, r, id))
    })),
    // The history comes from a config, so it has the audience of configs.
    read("GET", "/swarmlite/stacks/{id}/history", Plan, |api, r, id| Box::pin(stack_history::list(api, r, id))),
    write("POST", "/swarmlite/stacks/{id}/failover", Admin, |api, _, id| Box::pin(operations::start_failover(api, id))),
    read("GET", "/swarmlite/stacks/{id}/volumes", Admin, |api, r, id| Box::pin(unrecorded::list(api, r, id))),
    write("DELETE", "/swarmlite/stacks/{id}/volumes", Admin, |api, r, id| Box::pin(unrecorded::remove(api, r, id))),
    read("GET", "/swarmlite/stack-copies", View, |api, r, _| Box::pin(stack_copies::list(api, r))),
    read("GET", "/swarmlite/stack-copies/{id}", View, |api, r, id| Box::pin(stack_copies::inspect(api, r, id))),
    write("POST", "/swarmlite/stack-copies/{id}/prepare", Deploy, |api, r, id| {
        Box::pin(stack_copies::prepare(api, r, id))
    }),
    write("POST", "/swarmlite/stack-copies/{id}/start", Deploy, |api, r, id| Box::pin(stack_copies::start(api, r, id))),
    write("DELETE", "/swarmlite/stack-copies/{id}", Deploy, |api, _, id| Box::pin(stack_copies::remove(api, id))),
    read("GET", "/swarmlite/alerts", Viewer, |api, r, _| Box::pin(alerts::list(api, r))),
    write("POST", "/swarmlite/alerts/test", Admin, |api, r, _| Box::pin(alerts::test(api, r))),
    write("POST", "/swarmlite/import", Admin, |api, r, _| Box::pin(import::import(api, r))),
    plannable("POST", "/swarmlite/rebalance", Admin, |api, r, _| Box::pin(rebalance::rebalance(api, r))),
    write("POST", "/swarmlite/backup/check", Admin, |api, _, _| Box::pin(operations::start_repository_check(api))),
    write("POST", "/swarmlite/backup/upload", Admin, |api, _, _| Box::pin(operations::start_state_backup(api))),
    // Changes nothing, but returns the backup secret.
    write("POST", "/swarmlite/backup/prepare", Admin, |api, r, _| Box::pin(setup::prepare(api, r))),
    write("POST", "/swarmlite/backup/setup", Admin, |api, r, _| Box::pin(setup::setup(api, r))),
    write("POST", "/swarmlite/backup/run", Deploy, |api, r, _| Box::pin(stack_backup::run(api, r))),
    read("GET", "/swarmlite/stacks/{id}/backups", Admin, |api, r, id| Box::pin(stack_backup::list(api, r, id))),
    write("POST", "/swarmlite/stacks/{id}/restore", Admin, |api, r, id| Box::pin(stack_restore::restore(api, r, id))),
    read("GET", "/swarmlite/routes", View, |api, r, _| Box::pin(route_list::list(api, r))),
    read("GET", "/swarmlite/routes/dns", Viewer, |api, r, _| Box::pin(route_dns::inspect(api, r))),
    unaudited(write("POST", "/swarmlite/routes/check", Admin, |api, r, _| Box::pin(route_list::check(api, r)))),
    streaming(read("GET", "/swarmlite/stacks/{id}/logs", Logs, |api, r, id| {
        Box::pin(logs::logs(api, r, LogTarget::Stack(id)))
    })),
    streaming(read("GET", "/swarmlite/routes/logs", Admin, |api, r, _| Box::pin(access_log::stream(api, r)))),
    read("GET", "/swarmlite/volumes", View, |api, r, _| Box::pin(records::list(api, r))),
    read("GET", "/swarmlite/volumes/{id}", View, |api, r, id| Box::pin(records::inspect(api, r, id))),
    // Makes a node contact the backup repository with the swarm's credentials.
    read("GET", "/swarmlite/volumes/{id}/backups", Admin, |api, r, id| Box::pin(records::backups(api, r, id))),
    read("GET", "/swarmlite/volumes/{id}/labels", Admin, |api, r, id| Box::pin(records::labels(api, r, id))),
    write("DELETE", "/swarmlite/volumes/{id}", Admin, |api, r, id| Box::pin(operations::start_remove(api, r, id))),
    plannable("POST", "/swarmlite/volumes/{id}/move", Admin, |api, r, id| Box::pin(operations::start_move(api, r, id))),
    write("POST", "/swarmlite/volumes/{id}/backup", Deploy, |api, _, id| Box::pin(operations::start_backup(api, id))),
    plannable("POST", "/swarmlite/volumes/{id}/restore", Admin, |api, r, id| {
        Box::pin(operations::start_restore(api, r, id))
    }),
    write("POST", "/swarmlite/volumes/{id}/revert", Admin, |api, r, id| Box::pin(operations::start_revert(api, r, id))),
    write("POST", "/swarmlite/volumes/{id}/verify", Admin, |api, _, id| Box::pin(drills::start(api, id))),
    read("GET", "/swarmlite/volumes/{id}/verify", Admin, |api, r, id| Box::pin(drills::inspect(api, r, id))),
    read("GET", "/swarmlite/retired-volumes", Admin, |api, r, _| Box::pin(retired::list(api, r))),
    write("POST", "/swarmlite/retired-volumes/{id}/undelete", Admin, |api, _, id| Box::pin(retired::undelete(api, id))),
    write("DELETE", "/swarmlite/retired-volumes/{id}", Admin, |api, _, id| Box::pin(retired::purge(api, id))),
    read("GET", "/swarmlite/volume-operations", View, |api, r, _| Box::pin(operations::list(api, r))),
    read("GET", "/swarmlite/volume-operations/{id}", View, |api, r, id| Box::pin(operations::inspect(api, r, id))),
    write("POST", "/swarmlite/volume-operations/{id}/cancel", Admin, |api, _, id| {
        Box::pin(operations::cancel(api, id))
    }),
    read("GET", "/swarmlite/images", View, |api, r, _| Box::pin(pushed_images::list(api, r))),
    write("POST", "/swarmlite/images", Deploy, |api, r, _| Box::pin(pushed_images::commit(api, r))),
    read("GET", "/swarmlite/images/multi-platform", View, |api, r, _| Box::pin(pushed_images::multi_platform(api, r))),
    unaudited(write("POST", "/swarmlite/images/resolve", Plan, |api, r, _| Box::pin(image_lookup::resolve(api, r)))),
    unaudited(write("POST", "/swarmlite/images/known-layers", Plan, |api, r, _| {
        Box::pin(pushed_images::known_layers(api, r))
    })),
    unaudited(write("POST", "/swarmlite/images/missing-chunks", Deploy, |api, r, _| {
        Box::pin(pushed_images::missing_chunks(api, r))
    })),
    unaudited(write("PUT", "/swarmlite/images/chunks/{id}", Deploy, |api, r, id| {
        Box::pin(pushed_images::upload(api, r, id))
    })),
    write("DELETE", "/swarmlite/images/{id}", Deploy, |api, r, id| Box::pin(pushed_images::remove(api, r, id))),
    // --- the local engine ---
    both("GET", "/containers/json", View, |api, r, _| Box::pin(containers::list(api, r))),
    both("POST", "/containers/create", Admin, |api, r, _| Box::pin(endpoints::create(api, r))),
    engine("POST", "/containers/prune", Admin),
    both("GET", "/containers/{name..}/json", View, |api, r, name| Box::pin(exec::inspect(api, r, name))),
    // Runs `ps` with the caller's flags, which can reveal environment variables.
    engine("GET", "/containers/{name..}/top", Admin),
    engine("GET", "/containers/{name..}/changes", Viewer),
    streaming(both("GET", "/containers/{name..}/stats", Viewer, |api, r, name| {
        Box::pin(crate::engine_proxy::stats::stats(api, r, name))
    })),
    streaming(engine("GET", "/containers/{name..}/logs", Admin)),
    audited(engine("GET", "/containers/{name..}/export", Admin)),
    // The engine copies as root on the node, and a hostile container can abuse that in many of its releases.
    audited(both("GET", "/containers/{name..}/archive", Admin, |api, r, name| {
        Box::pin(archive::archive(api, r, name))
    })),
    both("HEAD", "/containers/{name..}/archive", Admin, |api, r, name| Box::pin(archive::archive(api, r, name))),
    both("PUT", "/containers/{name..}/archive", Admin, |api, r, name| Box::pin(archive::archive(api, r, name))),
    audited(tunnel(engine("GET", "/containers/{name..}/attach/ws", Admin))),
    tunnel(engine("POST", "/containers/{name..}/attach", Admin)),
    engine("POST", "/containers/{name..}/kill", Admin),
    engine("POST", "/containers/{name..}/pause", Admin),
    engine("POST", "/containers/{name..}/unpause", Admin),
    engine("POST", "/containers/{name..}/restart", Admin),
    engine("POST", "/containers/{name..}/start", Admin),
    engine("POST", "/containers/{name..}/stop", Admin),
    unaudited(streaming(engine("POST", "/containers/{name..}/wait", Admin))),
    unaudited(engine("POST", "/containers/{name..}/resize", Admin)),
    both("POST", "/containers/{name..}/exec", Exec, |api, r, name| Box::pin(exec::create(api, r, name))),
    engine("POST", "/containers/{name..}/rename", Admin),
    engine("POST", "/containers/{name..}/update", Admin),
    engine("GET", "/containers/{name..}/checkpoints", Admin),
    engine("POST", "/containers/{name..}/checkpoints", Admin),
    engine("DELETE", "/containers/{name..}/checkpoints/{checkpoint}", Admin),
    engine("DELETE", "/containers/{name..}", Admin),
    engine("POST", "/commit", Admin),
    both("GET", "/exec/{id}/json", Exec, |api, r, id| Box::pin(exec::inspect_exec(api, r, id))),
    unaudited(tunnel(both("POST", "/exec/{id}/start", Exec, |api, r, id| Box::pin(exec::start(api, r, id))))),
    unaudited(both("POST", "/exec/{id}/resize", Exec, |api, r, id| Box::pin(exec::resize(api, r, id)))),
    engine("GET", "/images/json", Viewer),
    engine("GET", "/images/search", Admin),
    engine("GET", "/images/get", Admin),
    engine("POST", "/images/create", Admin),
    engine("POST", "/images/load", Admin),
    engine("POST", "/images/prune", Admin),
    both("GET", "/images/{name..}/json", Viewer, |api, r, _| Box::pin(secret_variables::inspect_image(api, r))),
    engine("GET", "/images/{name..}/history", Viewer),
    engine("GET", "/images/{name..}/attestations", Admin),
    engine("GET", "/images/{name..}/get", Admin),
    engine("POST", "/images/{name..}/push", Admin),
    engine("POST", "/images/{name..}/tag", Admin),
    engine("DELETE", "/images/{name..}", Admin),
    both("GET", "/distribution/{name..}/json", Plan, |api, r, name| Box::pin(pushed_images::resolve(api, r, name))),
    engine("POST", "/auth", Admin),
    engine("POST", "/build", Admin),
    engine("POST", "/build/prune", Admin),
    engine("POST", "/build/cancel", Admin),
    unaudited(tunnel(engine("POST", "/session", Admin))),
    tunnel(engine("POST", "/grpc", Admin)),
    both("GET", "/networks", View, |api, r, _| Box::pin(networks::list(api, r))),
    both("GET", "/networks/{id}", View, |api, r, id| Box::pin(networks::inspect(api, r, id))),
    both("POST", "/networks/create", Deploy, |api, r, _| Box::pin(networks::create(api, r))),
    both("POST", "/networks/prune", Admin, |api, r, _| Box::pin(networks::prune(api, r))),
    both("POST", "/networks/{id}/connect", Admin, |api, r, id| Box::pin(endpoints::connect(api, r, id))),
    both("POST", "/networks/{id}/disconnect", Admin, |api, r, id| Box::pin(attachable::disconnect(api, r, id))),
    both("DELETE", "/networks/{id}", Deploy, |api, r, id| Box::pin(networks::remove(api, r, id))),
    engine("GET", "/volumes", Viewer),
    engine("GET", "/volumes/{name}", Viewer),
    engine("POST", "/volumes/create", Admin),
    engine("POST", "/volumes/prune", Admin),
    engine("PUT", "/volumes/{name}", Admin),
    both("DELETE", "/volumes/{name}", Admin, |api, r, name| {
        Box::pin(crate::engine_proxy::volumes::remove(api, r, name))
    }),
    engine("GET", "/plugins", Viewer),
    engine("GET", "/plugins/privileges", Admin),
    engine("GET", "/plugins/{name..}/json", Viewer),
    engine("POST", "/plugins/pull", Admin),
    engine("POST", "/plugins/create", Admin),
    engine("POST", "/plugins/{name..}/enable", Admin),
    engine("POST", "/plugins/{name..}/disable", Admin),
    engine("POST", "/plugins/{name..}/push", Admin),
    engine("POST", "/plugins/{name..}/upgrade", Admin),
    engine("POST", "/plugins/{name..}/set", Admin),
    engine("DELETE", "/plugins/{name..}", Admin),
    engine("GET", "/system/df", Viewer),
];

// === impl ApiRoute ===

impl ApiRoute {
    /// Returns whether the local engine handles the route, alone or together with the swarm.
    pub fn uses_engine(&self) -> bool {
        matches!(self.handler, Handler::Engine | Handler::Both(_))
    }

    /// Returns the request's name in the audit log, such as `service update`: the fixed words of the path, and a verb
    /// if they have none.
    pub(crate) fn action(&self, query: &Query) -> String {
        let mut words =
            self.path.split('/').filter(|word| !matches!(*word, "" | "swarmlite" | "json") && !word.starts_with('{'));
        let first = words.next().unwrap_or_default();
        let kind = match first {
            "access" => first,
            "stack-copies" => "stack copy",
            _ => first.trim_end_matches('s'),
        };
        let mut rest: Vec<&str> = words.collect();
        match self.method {
            "DELETE" => rest.push("remove"),
            "GET" | "HEAD" => rest.push("read"),
            "PUT" => rest.push("write"),
            _ if self.path == "/swarmlite/images" => rest.push("push"),
            _ if self.path == "/services/{id}/update" && query.get("rollback") == "previous" => rest = vec!["rollback"],
            _ if rest.is_empty() && kind != first => rest.push("create"),
            _ => {}
        }
        rest.insert(0, kind);
        rest.join(" ")
    }

    /// Returns whether the client may stop reading indefinitely, as when a user pauses the output. Event streams must
    /// be read promptly.
    pub(crate) fn allows_paused_reader(&self) -> bool {
        self.uses_engine() || (self.streaming && !matches!(self.path, "/events" | "/swarmlite/watch"))
    }

    /// Returns the value of the route's first path parameter, or an empty string if it has none. The value is also
    /// empty if a slash next to the parameter is percent-encoded, as in `/containers/web%2Fjson`. An empty name matches
    /// no swarm object, so the handler leaves such a request to the engine.
    pub(crate) fn path_param(&self, path: &Path) -> String {
        let pattern: Vec<&str> = self.path.split('/').skip(1).collect();
        let Some(at) = pattern.iter().position(|p| p.starts_with('{')) else { return String::new() };
        let after = pattern.len() - at - 1;
        path.segments.get(at..path.segments.len().saturating_sub(after)).unwrap_or_default().join("/")
    }
}

/// Finds the route of a request.
pub(crate) fn find(method: &Method, path: &Path) -> Option<&'static ApiRoute> {
    let first = path.segments.first()?;
    // The engine decodes a path before splitting it, so an encoded slash is a separator in its routes.
    let (is_engine_path, segments): (bool, Vec<&str>) = match is_swarm_path(first) {
        true => (false, path.segments.iter().map(String::as_str).collect()),
        false => (true, path.segments.iter().flat_map(|s| s.split('/')).collect()),
    };
    let is_safe = |s: &&str| !matches!(*s, "" | "." | "..") && !s.contains(char::is_control);
    if is_engine_path && (!segments.iter().all(is_safe) || is_swarm_path(segments.first()?)) {
        return None;
    }
    let is_candidate = |row: &&ApiRoute| row.uses_engine() == is_engine_path && row.method == method.as_str();
    TABLE.iter().filter(is_candidate).find(|row| matches_pattern(row.path, &segments))
}

/// Returns whether Swarmlite alone handles the paths that start with the segment `first`. Such requests must never
/// reach the engine, because the engine's built-in swarm mode must stay off.
fn is_swarm_path(first: &str) -> bool {
    TABLE.iter().any(|row| !row.uses_engine() && row.path.split('/').nth(1) == Some(first))
}

/// Returns whether a path matches a route's pattern.
fn matches_pattern(pattern: &str, segments: &[&str]) -> bool {
    let pattern: Vec<&str> = pattern.split('/').skip(1).collect();
    let segment_matches = |(p, s): (&&str, &&str)| if p.starts_with('{') { !s.is_empty() } else { p == s };
    match pattern.iter().position(|p| p.ends_with("..}")) {
        None => pattern.len() == segments.len() && pattern.iter().zip(segments).all(segment_matches),
        Some(many) => {
            let after = &pattern[many + 1..];
            segments.len() > many + after.len()
                && pattern[..many].iter().zip(segments).all(segment_matches)
                && after.iter().rev().zip(segments.iter().rev()).all(segment_matches)
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;
    use std::collections::BTreeSet;

    fn row(method: &str, path: &str) -> Option<&'static ApiRoute> {
        find(&method.parse().expect("a method"), &Path::parse(path).ok()?)
    }

    // Promise: api-routes
    #[test]
    fn paths_match_their_routes() {
        for (method, path, found) in [
            ("GET", "/v1.47/services", Some("/services")),
            ("GET", "/services/my%2Fweb/logs", Some("/services/{id}/logs")),
            ("GET", "/images/library/nginx:1/json", Some("/images/{name..}/json")),
            ("GET", "/images/library%2Fnginx/json", Some("/images/{name..}/json")),
            ("DELETE", "/images/a/b/c", Some("/images/{name..}")),
            ("GET", "/images/json", Some("/images/json")),
            ("POST", "/containers/x%2Fattach", Some("/containers/{name..}/attach")),
            // A container link has a name of the form `container/alias`.
            ("DELETE", "/containers/web/db", Some("/containers/{name..}")),
            ("DELETE", "/containers/web/checkpoints/a", Some("/containers/{name..}/checkpoints/{checkpoint}")),
            ("GET", "/containers/web/db/json", Some("/containers/{name..}/json")),
            ("GET", "/containers/json", Some("/containers/json")),
            ("GET", "/networks/", Some("/networks")),
            ("GET", "/services/", None),
            ("GET", "/images//json", None),
            ("PATCH", "/services", None),
            ("HEAD", "/services", None),
            ("GET", "/", None),
            ("GET", "", None),
            ("GET", "/debug/pprof/", None),
            ("GET", "/_ping/x", None),
        ] {
            assert_eq!(row(method, path).map(|r| r.path), found, "{method} {path}");
        }
    }

    #[test]
    fn actions_name_the_object_and_the_verb() {
        for (method, path, query, action) in [
            ("POST", "/services/web/update", "", "service update"),
            ("POST", "/services/web/update", "rollback=previous", "service rollback"),
            ("DELETE", "/secrets/db", "", "secret remove"),
            ("POST", "/swarmlite/access/ci/grant", "", "access grant"),
            ("POST", "/swarmlite/logins", "", "login create"),
            ("POST", "/swarmlite/images", "", "image push"),
            ("POST", "/swarmlite/backup", "", "backup"),
            ("POST", "/containers/web/exec", "", "container exec"),
            ("GET", "/services/web/logs", "", "service logs read"),
        ] {
            assert_eq!(row(method, path).expect("a row").action(&Query::parse(Some(query))), action);
        }
    }

    #[test]
    fn extracts_first_path_parameter() {
        for (method, path, name) in [
            ("GET", "/services", ""),
            ("GET", "/v1.47/services/web", "web"),
            ("POST", "/services/my%2Fweb/update", "my/web"),
            ("GET", "/swarmlite/tasks/web.1/why", "web.1"),
            ("GET", "/containers/json", ""),
            ("GET", "/containers/web/db/json", "web/db"),
            ("GET", "/containers/web%2Fdb/json", "web/db"),
            ("DELETE", "/containers/web/checkpoints/a", "web"),
            ("GET", "/containers/web%2Fjson", ""),
            ("GET", "/containers%2Fweb%2Fjson", ""),
        ] {
            let row = row(method, path).expect("a row");
            assert_eq!(row.path_param(&Path::parse(path).expect("a path")), name, "{method} {path}");
        }
    }

    // Promise: api-routes
    #[test]
    fn ambiguous_paths_never_reach_the_engine() {
        for path in [
            "/swarm%2Finit",
            "/swarm/init/../../containers/json",
            "/images/a/../../containers/x/json",
            "/images/a%2F..%2F..%2Fcontainers/json",
            "/images/%2e%2e/json",
            "/images/./json",
            "/images/a%0d%0aX/json",
            "/images/a%00/json",
            "//swarm/init",
        ] {
            for method in ["GET", "POST", "DELETE"] {
                let found = row(method, path);
                assert!(found.is_none_or(|r| !r.uses_engine()), "{method} {path}: {found:?}");
            }
        }
    }

    #[test]
    fn routes_are_unique_and_consistent() {
        let mut seen = BTreeSet::new();
        for row in TABLE {
            assert!(seen.insert((row.method, row.path)), "{} {} twice", row.method, row.path);
            let first = row.path.split('/').nth(1).expect("a first segment");
            assert_eq!(is_swarm_path(first), !row.uses_engine(), "{}", row.path);
            assert!(
                !row.upgrades || (row.uses_engine() && row.access == AccessLevel::Admin && row.streaming),
                "{}",
                row.path
            );
            let is_read = matches!(row.method, "GET" | "HEAD");
            match row.handler {
                Handler::Read(_) => {
                    assert!(is_read, "{} {} has a read handler but a write method", row.method, row.path)
                }
                Handler::Write(_) => {
                    assert!(!is_read, "{} {} has a write handler but a read method", row.method, row.path)
                }
                Handler::Engine => assert!(!row.plannable && row.permission.is_none(), "{}", row.path),
                Handler::Both(_) => assert!(!row.plannable, "{}", row.path),
            }
        }
    }

    proptest! {
        #[test]
        fn random_paths_never_match_wrong_routes(method in "GET|POST|PUT|HEAD|DELETE", path in "(/[a-z%.2Ff/{}]{0,9}){0,6}") {
            if let Some(row) = row(&method, &path) {
                prop_assert_eq!(row.method, method);
                prop_assert!(!path.contains("/../") || !row.uses_engine());
            }
        }
    }
}
