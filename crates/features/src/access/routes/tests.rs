use super::check;
use model::{Grant, GrantedName, NetworkRequest, NetworkTarget, STACK_LABEL, Service, ServiceSpec, Timestamp, testing};
use std::sync::Arc;
use store::{Store, Transaction};

const ROUTER: &str = "http.routers.shop.rule=Host(`shop.org`)";

/// Returns a service in the stack that its name begins with. `labels` lack `traefik.`, and spaces separate them.
fn service(name: &str, labels: &str) -> Service {
    let mut service = testing::service(name);
    let pairs = labels.split_whitespace().map(|label| label.split_once('=').unwrap());
    service.spec.labels = pairs.map(|(key, value)| (format!("traefik.{key}"), value.to_owned())).collect();
    if let Some((stack, _)) = name.split_once('_') {
        service.spec.labels.insert(STACK_LABEL.to_owned(), stack.to_owned());
    }
    service
}

fn swarm() -> Store {
    let (store, mut tx) = (Store::new(), Transaction::new(Timestamp(1)));
    let mut cluster = testing::cluster();
    let settings = &mut cluster.spec.policy.routes.traefik;
    settings.middlewares = vec!["everywhere@swarm".to_owned()];
    settings.file = routes::parse_dynamic_config("http.middlewares.m.errors.service = 'pages@swarm'").unwrap();
    tx.create(cluster);
    let mut blog = service(
        "blog_web",
        "http.routers.Blog.rule=Host(`blog.org`) http.routers.blog.middlewares=staff,wanted@docker \
         http.middlewares.staff.basicauth.users=x http.services.news.loadbalancer.server.port=80 \
         tcp.routers.mqtt.rule=HostSNI(`blog.org`) backend=old.site",
    );
    blog.previous_spec = Some(service("blog_web", "http.routers.earlier.rule=Host(`blog.org`)").spec);
    tx.create(blog);
    tx.create(service("wiki_web", "http.routers.wiki.rule=Host(`wiki.org`)"));
    let (network, mut sso) = (testing::network("public"), service("sso_server", ""));
    let aliases = vec!["Authelia".to_owned(), "shop_auth".to_owned()];
    let request =
        NetworkRequest { network: NetworkTarget::Swarm(network.id.clone()), aliases, options: Default::default() };
    Arc::make_mut(&mut sso.spec.task).networks.push(request);
    tx.create(network);
    tx.create(sso);
    tx.create(service("shop_web", ROUTER));
    tx.create(service("shop_api", "http.middlewares.shop-gzip.compress=true"));
    for (name, stack) in [("clerks", "shop"), ("shop_x_staff", "shop_x")] {
        let mut secret = testing::secret(name);
        secret.spec.labels.insert(STACK_LABEL.to_owned(), stack.to_owned());
        tx.create(secret);
    }
    store.apply(1, &tx).unwrap();
    store
}

/// Returns the message that denies the spec, if any.
fn denial(store: &Store, spec: &ServiceSpec) -> Option<String> {
    let mut grant = Grant::default();
    for (kind, pattern) in [
        (GrantedName::Stack, "shop"),
        (GrantedName::Host, "shop.org"),
        (GrantedName::Host, "*.shop.org"),
        (GrantedName::Secret, "shared"),
    ] {
        grant.names.entry(kind).or_default().insert(pattern.parse().unwrap());
    }
    check(&store.snapshot(), &grant, "shop", spec).err().map(|denial| denial.message("ci"))
}

/// Checks that each label is denied next to a valid router, with a message that has its key and the expected text.
fn assert_denied(cases: &[(&str, &str)]) {
    let store = swarm();
    for (label, expected) in cases {
        let message = denial(&store, &service("shop_web", &format!("{ROUTER} {label}")).spec).unwrap_or_default();
        let (key, _) = label.split_once('=').unwrap();
        assert!(message.contains(key) && message.contains(*expected), "{label}: {message}");
        assert!(!message.contains("marker") && !message.contains("blog_web"), "{label}: {message}");
    }
}

#[test]
fn ordinary_labels_are_allowed() {
    let store = swarm();
    for labels in [
        "enable=true swarm.network=public docker.lbswarm=true constraint-label=public",
        "http.routers.frontend.rule=Host(`A.Shop.org.`)&&(Path(`/a`)||!Path(`/b`)) http.routers.frontend.priority=9",
        "http.routers.a.rule=HostRegexp(`{sub:[a-z]+}.shop.org`) http.routers.a.service=noop@internal",
        "http.routers.shop.entryPoints=websecure http.routers.shop.tls.certResolver=le http.routers.shop.tls=true",
        "http.routers.shop.tls.domains[0].main=shop.org http.routers.shop.tls.domains[0].sans=*.shop.org,a.shop.org",
        "http.routers.shop.middlewares=shop-gzip@docker,staff@file,later http.routers.shop.tls.options=modern@file",
        "http.routers.shop.service=blog http.services.blog.loadbalancer.server.port=80",
        "http.services.a.loadbalancer.sticky.cookie.name=a http.services.a.loadbalancer.healthcheck.path=/up",
        "http.middlewares.a.redirectscheme.scheme=https http.middlewares.b.stripprefix.prefixes=/a",
        "http.middlewares.a.headers.customResponseHeaders.X-A=b http.middlewares.a.headers.stsSeconds=60",
        "http.middlewares.a.ratelimit.average=5 http.middlewares.b.basicauth.users=a:b",
        "http.middlewares.a.basicauth.usersfile=/run/secrets/clerks",
        "http.middlewares.a.basicauth.usersfile=/run/secrets/shared",
        "http.middlewares.a.basicauth.usersfile=/run/secrets/shop_planned",
        "http.middlewares.a.forwardauth.address=http://auth:9091/verify?rd=https://shop.org/",
        "http.middlewares.a.forwardauth.address=http://shop_auth",
        "http.middlewares.a.forwardauth.trustForwardHeader=true",
        "http.middlewares.a.errors.service=shop-pages@swarm http.middlewares.a.errors.status=500-599",
        "tcp.routers.blog.rule=HostSNI(`db.shop.org`) tcp.routers.blog.tls.passthrough=true",
        "frontend.rule=Host:shop.org port=80 tags=public backend=shop plain.frontend.redirect.entryPoint=https",
    ] {
        assert_eq!(denial(&store, &service("shop_web", &format!("{ROUTER} {labels}")).spec), None, "{labels}");
    }
}

#[test]
fn native_routes_need_their_hosts() {
    let (store, mut spec) = (swarm(), service("shop_web", "").spec);
    for (route, is_allowed) in
        [("SHOP.org./a=80", true), ("*.a.shop.org", true), ("*.org", false), ("myshop.org", false)]
    {
        spec.routes = vec![route.parse().unwrap()];
        assert_eq!(denial(&store, &spec).is_none(), is_allowed, "{route}");
    }
    assert_eq!(
        denial(&store, &spec).unwrap(),
        "permission denied: user ci may not use host myshop.org in label swarmlite.route; ask an administrator to run \
         `swarmlite access grant ci --host myshop.org`"
    );
}

#[test]
fn rules_and_certificates_need_their_hosts() {
    assert_denied(&[
        ("http.routers.a.rule=Host(`shop.org`)||Host(`Blog.org.`)&&Path(`/marker`)", "--host blog.org"),
        ("http.routers.a.rule=Host(`shop.org`)&&!Host(`blog.org`)", "--host blog.org"),
        ("HTTP.Routers.shop.RULE=Host(`blog.org`)", "--host blog.org"),
        ("http.routers.a.rule=Host(`*.org`)", "--host '*.org'"),
        ("http.routers.a.rule=Host(`shop.org`)||Path(`/marker`)", "names a host"),
        ("http.routers.a.rule=marker", "names a host"),
        ("http.routers.a.tls=true", "without a rule"),
        ("http.routers.shop.tls.domains[1].sans=shop.org,blog.org", "--host blog.org"),
        ("http.routers.shop.tls.domains[0].main=marker/", "valid host names"),
        ("tcp.routers.a.rule=HostSNI(`*`)", "names a host"),
        ("tcp.routers.a.rule=HostSNI(`blog.org`)", "--host blog.org"),
        ("tcp.routers.frontend.rule=HostSNI(`shop.org`)/*blog.org*/", "rename the router"),
        ("frontend.rule=Host:shop.org,blog.org", "--host blog.org"),
        ("admin.frontend.rule=PathPrefix:/marker", "names a host"),
    ]);
}

#[test]
fn unlisted_labels_need_an_administrator() {
    let labels = [
        "http.services.a.loadbalancer.server.url=http://marker",
        "http.services.a.mirroring.service=marker",
        "http.middlewares.a.plugin.b.c=marker",
        "http.middlewares.a.ratelimit.redis.endpoints=marker",
        "http.middlewares.a.forwardauth.tls.key=/marker",
        "http.middlewares.a@file.compress=true",
        "http.middlewares.a.headers.b]=marker",
        "http.middlewares.a.headers.errors.service=news",
        "http.routers.shop.parentrefs=marker",
        "udp.routers.a.entrypoints=marker",
        "tls.stores.default.defaultgeneratedcert.domain.main=marker",
        "Frontend.headers.frontend.rule=Host:blog.org",
        "frontend.errors.a.backend=marker",
        "domain=marker",
    ];
    assert_denied(&labels.map(|label| (label, "remove the label, or ask")));
}

#[test]
fn values_cannot_lead_to_other_addresses_or_files() {
    assert_denied(&[
        ("http.services.a.loadbalancer.server.port=80@marker", "a port number"),
        ("http.services.a.loadbalancer.server.scheme=http://marker/", "h2c"),
        ("http.services.a.loadbalancer.healthcheck.path=//marker", "one slash"),
        ("http.routers.shop.service=api@internal", "without a provider"),
        ("http.routers.shop.service=marker@file", "without a provider"),
        ("http.routers.shop.middlewares=a,marker@internal", "NAME@file"),
        ("http.middlewares.a.forwardauth.address=http://marker.example.org/", "the URL of a service"),
        ("http.middlewares.a.forwardauth.address=http://auth:1@marker/", "the URL of a service"),
        ("http.middlewares.a.forwardauth.address=http://0x1/", "the URL of a service"),
        ("http.middlewares.a.forwardauth.address=http://LocalHost/marker", "full name"),
        ("http.middlewares.a.forwardauth.address=http://authelia/marker", "full name"),
        ("http.middlewares.a.forwardauth.address=http://sso_server/marker", "full name"),
        ("http.middlewares.a.basicauth.usersfile=/marker/clerks", "/run/secrets/NAME"),
        ("http.middlewares.a.basicauth.usersfile=/run/secrets/../clerks", "/run/secrets/NAME"),
        ("http.middlewares.a.basicauth.usersfile=/run/secrets/shop_x_staff", "--secret shop_x_staff"),
        ("http.middlewares.a.basicauth.usersfile=/run/secrets/missing", "--secret missing"),
        ("frontend.redirect.replacement=marker\"", "double quotes"),
    ]);
}

#[test]
fn names_outside_the_grant_cannot_be_defined_or_used() {
    assert_denied(&[
        ("http.routers.BLOG.rule=Host(`shop.org`)", "define router blog"),
        ("http.routers.earlier.rule=Host(`shop.org`)", "define router earlier"),
        ("tcp.routers.mqtt.rule=HostSNI(`shop.org`)", "define TCP router mqtt"),
        ("http.services.news.loadbalancer.server.port=80", "define Traefik service news"),
        ("http.services.wiki-web.loadbalancer.server.port=80", "define Traefik service wiki-web"),
        ("http.services.pages.loadbalancer.server.port=80", "define Traefik service pages"),
        ("http.middlewares.staff.compress=true", "define middleware staff"),
        ("http.middlewares.wanted.compress=true", "define middleware wanted"),
        ("http.middlewares.everywhere.compress=true", "define middleware everywhere"),
        ("backend=old_site", "define backend old-site"),
        ("http.routers.shop.service=News@swarm", "use Traefik service news"),
        ("http.routers.shop.service=sso-server", "use Traefik service sso-server"),
        ("http.routers.shop.middlewares=a,staff@docker", "use middleware staff"),
        ("http.middlewares.a.chain.middlewares=staff", "use middleware staff"),
        ("http.middlewares.a.errors.service=news", "use Traefik service news"),
    ]);
}

#[test]
fn defaults_of_traefik_are_checked() {
    let store = swarm();
    for (labels, is_allowed) in [
        ("enable=true", false),
        ("enable=false", true),
        ("http.services.a.loadbalancer.server.port=80", true),
        ("enable=true frontend.rule=Host:shop.org", true),
        ("enable=true tcp.routers.a.rule=HostSNI(`shop.org`)", true),
        ("enable=true tcp.routers.a.rule=HostSNI(`shop.org`) http.middlewares.a.compress=true", false),
    ] {
        let message = denial(&store, &service("shop_web", labels).spec);
        assert_eq!(message.map(|text| text.contains("--host shop-web")), (!is_allowed).then_some(true), "{labels}");
    }
    let mut spec = service("shop_web", ROUTER).spec;
    spec.labels.insert("com.docker.compose.service".to_owned(), "wiki".to_owned());
    spec.labels.insert("com.docker.compose.project".to_owned(), "web".to_owned());
    assert!(denial(&store, &spec).unwrap().contains("define Traefik service wiki-web"));
}
