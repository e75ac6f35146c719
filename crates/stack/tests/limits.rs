//! Tests that small Compose files cannot expand without bound, and that large ones load in linear time.
//!
//! No test measures time. The inputs are sized so that a quadratic algorithm would run for many minutes.

use crate::support::{Project, read_file};

const TOO_LARGE: &str = "the stack is too large";

fn repeat(count: usize, item: impl Fn(usize) -> String) -> String {
    (0..count).map(item).collect()
}

// Promise: stack-limits
#[test]
fn port_ranges_are_limited_per_service_and_per_stack() {
    let one = format!("services: {{a: {{image: a, ports: [{}]}}}}", "'1-65535:1-65535',".repeat(1000));
    assert!(read_file(&one).unwrap_err().contains("more than 65535 ports"));
    let many = format!("services:\n{}", repeat(1000, |n| format!("  s{n}: {{image: a, ports: [1-65535]}}\n")));
    assert!(read_file(&many).unwrap_err().contains(TOO_LARGE));
}

// Promise: stack-limits
#[test]
fn overlapping_port_ranges_are_one_error() {
    let text = "services: {a: {image: a, ports: ['1-60000:1-60000']}, b: {image: a, ports: ['7-60000:7-60000']}}";
    let error = read_file(text).unwrap_err();
    assert!(error.lines().count() == 1 && error.contains("b: service `a` also publishes port 7"), "{error:.300}");
}

// Promise: stack-limits
#[test]
fn long_dependency_chain_is_sorted() {
    let count = 10_000;
    let chain = repeat(count, |n| format!("  s{n}: {{extends: base, depends_on: [s{}]}}\n", n + 1));
    let (stack, _) = read_file(&format!("services:\n{chain}  s{count}: {{image: a}}\n  base: {{image: a}}\n")).unwrap();
    let names = stack.services.iter().map(|service| service.spec.name.clone());
    assert!(names.eq((0..=count).rev().map(|n| format!("shop_s{n}")).chain(["shop_base".to_owned()])));
}

// Promise: stack-limits
#[test]
fn merging_deeply_nested_lists_is_not_exponential() {
    let text = format!(
        "services: {{a: {{image: a, dns_opt: {}x{}}}, b: {{extends: a, dns_opt: [y]}}}}",
        "[".repeat(55),
        "]".repeat(55)
    );
    assert!(read_file(&text).unwrap_err().contains("found a list"));
}

// Promise: stack-limits
#[test]
fn every_kind_of_repetition_counts_against_the_limit() {
    let (big, count) = ("x".repeat(100_000), 2000);
    let services = |keys: &str| format!("services:\n{}", repeat(count, |n| format!("  s{n}: {{image: a, {keys}}}\n")));
    let web = |keys: String| format!("services: {{web: {{image: a, {keys}}}}}\n");
    let (variable, comment) = (format!("BIG={big}"), format!("# {big}"));
    let others = [(".env", variable.as_str()), ("comment", &comment), ("name.env", "BIG")];
    for (case, text) in [
        ("keys of an alias", format!("x-a: &a\n  ? {big}\n  : 1\n{}", services("labels: *a"))),
        ("keys above !reset", format!("x-a:\n  ? {big}\n  : {{{}}}\n", repeat(count, |n| format!("k{n}: !reset 1,")))),
        ("inherited variables", services("environment: [BIG]")),
        ("names in env_file", services("env_file: name.env")),
        ("unused values", web(format!("hostname: '{}'", "${BIG:+}".repeat(count)))),
        ("comments in env_file", services("env_file: comment")),
        ("volume options", format!("{}volumes: {{v: {{driver_opts: {{o: $BIG}}}}}}", services("volumes: ['v:/v']"))),
        ("network names", format!("{}networks: {{default: {{name: $BIG}}}}", services(""))),
        ("secret names", format!("{}secrets: {{s: {{external: true, name: $BIG}}}}", services("secrets: [s]"))),
        ("port names", web("ports: [{target: 1, published: 1-2000, name: $BIG}]".to_owned())),
    ] {
        let result = Project::of(&[&others[..], &[("compose.yml", &text)]].concat()).read_stack(&[]);
        let error = result.err().unwrap_or_else(|| panic!("{case}: accepted"));
        assert!(error.contains(TOO_LARGE) && error.lines().count() == 1, "{case}: {error:.300}");
    }
}

// Promise: stack-limits
#[test]
fn repeated_includes_count_against_the_limit() {
    let volumes = format!("services: {{web: {{image: a, volumes: [{}]}}}}", "'./a:/a',".repeat(2000));
    let large_list = format!("services: {{web: {{dns_opt: [{}]}}}}", "x".repeat(1 << 20));
    for text in [
        format!("include: [{{path: volumes.yml, project_directory: {}}}]", "x".repeat(100_000)),
        format!("include: [{}]\n{large_list}", "list.yml,".repeat(400)),
    ] {
        let files = [
            ("compose.yml", text.as_str()),
            ("volumes.yml", &volumes),
            ("list.yml", "services: {web: {dns_opt: [y]}}"),
        ];
        let error = Project::of(&files).read_stack(&[]).map(drop).unwrap_err();
        assert!(error.contains(TOO_LARGE), "{error:.300}");
    }
}

// Promise: stack-limits
#[test]
fn secret_data_is_limited() {
    let text =
        format!("services: {{a: {{image: a}}}}\nsecrets:\n{}", repeat(1000, |n| format!("  s{n}: {{file: data}}\n")));
    let error =
        Project::of(&[("compose.yml", &text), ("data", &"x".repeat(400_000))]).read_stack(&[]).map(drop).unwrap_err();
    assert!(error.lines().count() == 1 && error.contains("exceed 128 MiB"), "{error:.300}");
}

// Promise: stack-limits
#[test]
fn errors_and_notes_are_bounded() {
    let file = |keys: String| format!("services:\n  ? {}\n  : {{image: a, {keys}}}\n", "x".repeat(10_000));
    let errors = read_file(&file(repeat(2000, |n| format!("k{n}: 1,")))).map(drop).unwrap_err();
    let (_, notes) = read_file(&file(format!("hostname: '{}'", repeat(2000, |n| format!("$V{n}"))))).unwrap();
    assert_eq!((errors.lines().count(), notes.lines().count()), (100, 1001));
    assert!(errors.lines().chain(notes.lines()).all(|line| line.len() < 300));
}
