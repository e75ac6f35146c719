//! Tests the jobs that run the steps of `pre_start`.

use crate::support::read_file;
use swarmlite_stack::{DEPENDS_ON_LABEL, SECRET_ENV_LABEL, pre_start_owner};

#[test]
fn steps_run_in_order_between_the_dependencies_and_the_service() {
    let text = "
services:
  db: {image: postgres}
  web:
    image: shop
    user: app
    entrypoint: serve
    ports: ['80:80']
    volumes: ['data:/data']
    environment: {A: a, B: b, KEY: 'secret://key'}
    depends_on: {db: {condition: service_healthy}}
    deploy: {labels: {swarmlite.route: shop.example.org}}
    pre_start:
      - command: migrate now
      - {image: busybox, privileged: true, environment: [B=2, KEY=none]}
volumes: {data: {}}
secrets: {key: {content: k}}
";
    let specs = Vec::from_iter(read_file(text).unwrap().0.services.into_iter().map(|service| service.spec));
    let [_, first, second, web] = &specs[..] else { panic!("{specs:?}") };
    assert_eq!(
        [first, second, web].map(|spec| spec.labels[DEPENDS_ON_LABEL].as_str()),
        ["shop_db", "shop_web-pre-start-1:complete", "shop_db,shop_web-pre-start-2:complete"]
    );
    for step in [first, second] {
        assert_eq!(pre_start_owner(step), Some(&web.name));
        assert!(step.mode.replicated_job.is_some() && !step.labels.contains_key("swarmlite.route"));
        assert!(
            step.task_template.networks[0].aliases.is_empty() && step.endpoint_spec.as_ref().unwrap().ports.is_empty()
        );
    }
    let [one, two, own] = [first, second, web].map(|spec| spec.task_template.container_spec.as_ref().unwrap());
    assert_eq!([&one.image, &one.user, &two.image, &two.user], ["shop", "app", "busybox", ""]);
    assert!(one.command.is_empty() && one.args == ["migrate", "now"] && one.mounts == own.mounts);
    assert_eq!(first.labels[SECRET_ENV_LABEL], "KEY=shop_key");
    assert_eq!(two.env, ["A=a", "B=2", "KEY=none"]);
    assert!(two.secrets.is_empty() && second.labels.contains_key("swarmlite.privileged"));
}

#[test]
fn steps_that_cannot_work_are_rejected() {
    for (keys, expected) in [
        ("scale: 2, pre_start: [{per_replica: true}]", "`per_replica` is not supported"),
        ("volumes: [/data], pre_start: [{}]", "cannot share the mount at /data"),
        ("pre_start: [{comand: x}]", "did you mean `command`"),
        ("pre_start: [{}, {}]", "shop_web-pre-start-2, is taken"),
    ] {
        let text = format!("services: {{web: {{image: a, {keys}}}, web-pre-start-2: {{image: a}}}}");
        let error = read_file(&text).unwrap_err();
        assert!(error.contains(expected), "{error}");
    }
}
