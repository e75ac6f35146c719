use super::familiar_name;

#[test]
fn familiar_name_matches_docker() {
    for (image, expected) in [
        ("nginx", "nginx:latest"),
        ("docker.io/nginx:1", "nginx:1"),
        ("docker.io/library/nginx", "nginx:latest"),
        ("localhost:5000/a/b", "localhost:5000/a/b:latest"),
        ("a/b@sha256:0", "a/b@sha256:0"),
    ] {
        assert_eq!(familiar_name(image), expected);
    }
}
