//! Tests of Traefik labels that involve several services: the resolution of `forwardauth` addresses, and routers that
//! override the routes of another service.

use crate::common::World;
use model::*;
use store::{Kind, Transaction};
use swarmlite_control::http_routes::route_warnings::RouteWarnings;
use swarmlite_control::{authenticators, route_settings, routing};

const ADDRESS: &str = "traefik.http.middlewares.sso.forwardauth.address";

/// A swarm with routes, an ingress network, and the networks `a` and `b`.
fn world() -> World {
    let mut world = World::with_nodes(1);
    world.change_cluster(|cluster| cluster.spec.policy.route_nodes = Some(Vec::new()));
    for (number, name) in ["ingress", "a", "b"].into_iter().enumerate() {
        let subnet: ipnet::IpNet = format!("10.0.{number}.0/24").parse().unwrap();
        let given = Subnet { subnet, range: None, gateway: subnet.hosts().next().unwrap(), reserved: Vec::new() };
        let mut network = Network { id: world.id().parse().unwrap(), subnets: vec![given], ..testing::network(name) };
        network.spec.ingress = name == "ingress";
        world.commit(|t| _ = t.create(network));
    }
    world
}

/// Creates a service as `stack deploy` does. A name such as `shop_web` puts the service in the stack `shop`, with the
/// alias `web` on each of its networks.
fn deploy(world: &mut World, name: &str, networks: &str, change: impl FnOnce(&mut ServiceSpec)) -> ServiceId {
    let (state, parts) = (world.snapshot(), name.split_once('_'));
    let request = |network: &str| NetworkRequest {
        network: NetworkTarget::Swarm(state.networks().find(|n| n.spec.name.as_str() == network).unwrap().id.clone()),
        aliases: parts.iter().map(|(_, short)| (*short).to_owned()).collect(),
        options: Default::default(),
    };
    let task = TaskSpec { networks: networks.split_whitespace().map(request).collect(), ..TaskSpec::default() };
    world.create_service_with(name, 1, task, |spec| {
        spec.labels.extend(parts.map(|(stack, _)| (STACK_LABEL.to_owned(), stack.to_owned())));
        change(spec);
    })
}

/// Deploys a service that defines a `forwardauth` middleware with `host` as its auth service.
fn define(world: &mut World, name: &str, networks: &str, host: &str) -> ServiceId {
    deploy(world, name, networks, |spec| _ = spec.labels.insert(ADDRESS.into(), format!("http://{host}/")))
}

/// Runs `authenticators::connect` and the control loops until neither has anything to do.
fn settle(world: &mut World) {
    for _ in 0..10 {
        world.settle();
        let Some(change) = authenticators::connect(&world.snapshot(), world.now) else { return };
        world.apply(&change).unwrap();
    }
    panic!("`authenticators::connect` did not converge");
}

// Promise: proxy-labels
#[test]
fn forwardauth_resolves_as_a_container_would() {
    for (client, host, others, expected) in [
        ("shop_web", "gate", &[("sso_gate", "b"), ("shop_gate", "a")][..], "shop_gate"),
        ("shop_web", "gate", &[("gate", "b"), ("shop_gate", "")], "shop_gate"),
        ("shop_web", "GATE", &[("one_gate", "a"), ("two_gate", "b")], "two_gate"),
        ("shop_web", "gate", &[("one_gate", "b"), ("two_gate", "b"), ("three_gate", "a")], ""),
        ("shop_web", "gate", &[("toll_gate", ""), ("x_toll_gate", "a"), ("gate", "")], ""),
        ("shop_web", "sso_gate", &[("sso_gate", "")], "sso_gate"),
        ("web", "gate", &[("gate", "")], "gate"),
    ] {
        let mut world = world();
        for (name, networks) in others {
            deploy(&mut world, name, networks, |spec| spec.routes = vec![format!("{name}.org").parse().unwrap()]);
        }
        let id = define(&mut world, client, "b a", host);
        let state = world.snapshot();
        let (services, input) = routing::route_input(&state);
        let labels = routes::wire::encode(&input).remove(services.iter().position(|service| service.id == id).unwrap());
        assert_eq!(labels[&format!("swarmlite.route.authenticator.{host}")], expected, "{host} among {others:?}");
    }
}

#[test]
fn authenticator_without_route_joins_the_ingress_network() {
    let mut world = world();
    let (gate, other) = (deploy(&mut world, "shop_gate", "a", |_| {}), deploy(&mut world, "shop_db", "a", |_| {}));
    settle(&mut world);
    let networks = |world: &World, id| world.running(id).iter().map(|task| task.attachments.len()).collect::<Vec<_>>();
    let is_listed = |world: &World| routing::route_input(&world.snapshot()).0.iter().any(|service| service.id == gate);
    assert_eq!((networks(&world, &gate), is_listed(&world)), (vec![1], false));

    let web = define(&mut world, "shop_web", "a", "gate");
    settle(&mut world);
    assert_eq!((networks(&world, &gate), networks(&world, &other), is_listed(&world)), (vec![2], vec![1], true));

    let tasks = world.running(&gate);
    world.remove_service(&web);
    settle(&mut world);
    assert_eq!((world.running(&gate), is_listed(&world)), (tasks, false), "shop_gate is not restarted again");
}

#[test]
fn both_services_are_warned_of_an_overriding_router() {
    for (option, value, is_active, expected) in [
        ("middlewares", "login@file", true, "takes precedence and rejects every request"),
        ("priority", "99", false, "takes precedence and is inactive"),
        ("service", "noop@internal", true, "redirected to HTTPS"),
    ] {
        let mut world = world();
        let mut router = |name: &str, is_active, options: &[(&str, &str)]| {
            deploy(&mut world, name, "a", |spec| {
                let label = |(option, value): &(&str, &str)| {
                    (format!("traefik.http.routers.{name}.{option}"), (*value).to_owned())
                };
                spec.labels.extend(options.iter().map(label));
                spec.has_traefik_routes = is_active;
            })
        };
        let site = router("site", true, &[("rule", "Host(`a.org`)"), ("entrypoints", "web,websecure")]);
        let guard =
            router("guard", is_active, &[("rule", "Host(`a.org`) && Path(`/x`)"), ("tls", "true"), (option, value)]);
        for id in [site, guard] {
            let warnings = RouteWarnings::new(&world.snapshot()).of(&id);
            let is_match = |text: &String| text.contains("route site of service site") && text.contains(expected);
            assert!(warnings.iter().any(is_match), "{expected}: {warnings:?}");
        }
    }
}

/// Creates the config `dynamic`, and makes it the swarm's Traefik dynamic configuration.
fn use_config(world: &mut World, text: &str, defaults: &[&str]) -> Result<Dependency, String> {
    world.commit(|tx| {
        let config = testing::config("dynamic");
        tx.create(testing::payload(config.payload_id(), text.as_bytes()));
        tx.create(config);
    });
    let config = world.snapshot().named(Kind::Config, "dynamic").unwrap().dependency().unwrap();
    let (state, mut tx) = (world.snapshot(), Transaction::new(world.now));
    let mut cluster = Cluster::clone(state.cluster().unwrap());
    cluster.spec.policy.routes.traefik.config = Some("dynamic".into());
    cluster.spec.policy.routes.traefik.middlewares = defaults.iter().map(|name| (*name).to_owned()).collect();
    route_settings::update_cluster(&state, &mut cluster, &mut tx)?;
    tx.update(cluster);
    world.apply(&tx).unwrap();
    Ok(config)
}

#[test]
fn services_of_file_middlewares_join_the_ingress_network() {
    let mut world = world();
    let gate = deploy(&mut world, "sso_gate", "a", |_| {});
    let pages = deploy(&mut world, "shop_pages", "a", |spec| {
        spec.labels.insert("traefik.http.services.pages.loadbalancer.server.port".into(), "80".into());
    });
    let file = "[http.middlewares]\nsso.forwardAuth.address = 'http://sso_gate'\noops.errors.service = 'pages@swarm'";
    use_config(&mut world, file, &["sso@file", "oops@file"]).unwrap();
    settle(&mut world);
    assert_eq!([gate, pages].map(|id| world.running(&id)[0].attachments.len()), [2, 2]);
}

// Promise: route-defaults
#[test]
fn unusable_route_settings_are_rejected() {
    for (file, expected) in [
        ("[http", "cannot use config dynamic"),
        ("[http.middlewares.other.compress]", "`m@file` is not defined"),
        (
            "http.middlewares.m.forwardAuth.address = 'http://gate'",
            "authentication service gate is unknown or ambiguous",
        ),
    ] {
        let error = use_config(&mut world(), file, &["m@file"]).unwrap_err();
        assert!(error.contains(expected), "{file}: {error}");
    }
}

#[test]
fn new_config_data_applies_unless_it_breaks_a_route() {
    let mut world = world();
    deploy(&mut world, "web", "a", |spec| {
        spec.labels.insert("traefik.http.routers.site.rule".into(), "Host(`a.org`)".into());
        spec.labels.insert("traefik.http.routers.site.middlewares".into(), "m@file".into());
        spec.has_traefik_routes = true;
    });
    let config = use_config(&mut world, "[http.middlewares.m.compress]", &[]).unwrap();
    let (state, mut tx) = (world.snapshot(), Transaction::new(world.now));
    assert!(route_settings::check_removal(&state, &config, &mut tx).unwrap_err().contains("is in use"));
    let mut update = |text: &str| {
        let data = testing::payload(config.payload_id(), text.as_bytes()).data;
        route_settings::update_config(&state, &config, &data, &mut tx)
    };
    assert!(update("[http.middlewares.typo.compress]").unwrap_err().contains("route site of service web"));
    update("http.middlewares.m.inFlightReq.amount = 7").unwrap();
    world.apply(&tx).unwrap();
    let state = world.snapshot();
    let parsed = routes::read(&routing::route_input(&state).1);
    assert_eq!(parsed[0].routes[0].middlewares.steps, [routes::MiddlewareStep::InFlightLimit(7)]);
}

#[test]
fn service_that_loses_a_duplicate_route_is_warned() {
    let mut world = world();
    let ids = [("old", "a.org=80"), ("new", "a.org=8000"), ("api", "a.org/api=80")]
        .map(|(name, route)| deploy(&mut world, name, "a", |spec| spec.routes = vec![route.parse().unwrap()]));
    let expected = "requests for route a.org go to service old, which has the same route: remove it from one of them";
    assert_eq!(ids.map(|id| RouteWarnings::new(&world.snapshot()).of(&id)), [vec![], vec![expected], vec![]]);
}

#[test]
fn second_project_with_the_same_route_is_told_to_set_its_name() {
    let mut world = world();
    let ids = ["shop_web", "shop_admin", "fix_web"].map(|name| {
        world.pass(std::time::Duration::from_secs(1));
        let id = deploy(&mut world, name, "a", |spec| spec.routes = vec!["a.org=80".parse().unwrap()]);
        world.edit_service(&id, |service| service.progress.data.is_compose = true);
        id
    });
    let state = world.snapshot();
    let warnings = RouteWarnings::new(&state);
    assert_eq!(ids.map(|id| warnings.of(&id).concat().contains("set `name: shop`")), [false, false, true]);
}
