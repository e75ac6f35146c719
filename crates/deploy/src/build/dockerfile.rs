//! Finds the images that a Dockerfile may refer to, and the platform of its result.

use model::ImageReference;
use std::collections::BTreeMap;

/// The result of [`final_platform`] for a stage that has the builder's platform.
pub(super) const BUILD_PLATFORM: &str = "$BUILDPLATFORM";

/// Returns a Dockerfile in lowercase, with its continued lines joined.
fn instructions(dockerfile: &str) -> String {
    dockerfile.to_lowercase().replace("\\\r\n", " ").replace("\\\n", " ")
}

/// Returns whether a build may use the image `name`. Any part of a reference can come from a variable, so this looks
/// only for the last component of the repository, in all places where an image can be named.
pub(super) fn may_refer_to(dockerfile: &str, flags: &[String], name: &str) -> bool {
    let component = ImageReference::new(name).base_name();
    let dockerfile = instructions(dockerfile);
    let can_name_image =
        |line: &&str| matches!(line.split_whitespace().next(), Some("from" | "arg")) || line.contains("from=");
    let arguments = flags.iter().filter_map(|flag| {
        flag.strip_prefix("--build-arg=").or_else(|| flag.split_once("=docker-image://").map(|(_, image)| image))
    });
    let is_separator = |c: char| !c.is_ascii_alphanumeric() && !"._-".contains(c);
    let mut words =
        dockerfile.lines().filter(can_name_image).chain(arguments).flat_map(|text| text.split(is_separator));
    words.any(|word| word.trim_start_matches('-') == component)
}

/// Returns the name of the build context that stands in for the image `original`, if the Dockerfile may refer to that
/// image. A stack copy builds it under another name, and must not move the original name on the user's engine.
pub(super) fn context_for(dockerfile: &str, flags: &[String], original: &str) -> Option<String> {
    let name = original.strip_suffix(":latest").unwrap_or(original);
    // A context would also replace a stage of the same name.
    let is_stage = |line: &str| line.split_whitespace().collect::<Vec<_>>().ends_with(&["as", name]);
    let has_stage = instructions(dockerfile).lines().any(is_stage);
    (!has_stage && may_refer_to(dockerfile, flags, original)).then(|| name.to_owned())
}

/// Returns the platform that `FROM --platform` gives to the base image of the last stage, or of the build's target.
/// Returns `None` if that image is empty, or if its platform depends on a variable other than [`BUILD_PLATFORM`].
pub(super) fn final_platform(dockerfile: &str, flags: &[String]) -> Option<String> {
    let dockerfile = instructions(dockerfile);
    let mut stages: BTreeMap<&str, Option<&str>> = BTreeMap::new();
    let mut last = None;
    for line in dockerfile.lines() {
        let flag = line.split_whitespace().find_map(|word| word.strip_prefix("--platform="));
        let words: Vec<&str> = line.split_whitespace().filter(|word| !word.starts_with("--")).collect();
        let (image, name) = match words[..] {
            ["from", image] => (image, ""),
            ["from", image, "as", name] => (image, name),
            _ => continue,
        };
        last = stages.get(image).copied().unwrap_or(flag.filter(|_| image != "scratch"));
        stages.insert(name, last);
    }
    if let Some(target) = flags.iter().find_map(|flag| flag.strip_prefix("--target=")) {
        last = *stages.get(target.to_lowercase().as_str())?;
    }
    match last?.trim_matches(['"', '\'']) {
        "$buildplatform" | "${buildplatform}" => Some(BUILD_PLATFORM.to_owned()),
        platform if platform.contains('$') || platform == "linux" => None,
        platform if platform.contains('/') => Some(platform.to_owned()),
        architecture => Some(format!("linux/{architecture}")),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn platform_of_the_last_stage_is_found() {
        let stages = "FROM --platform=linux/amd64 go AS Build\nFROM alpine";
        for (dockerfile, flag, expected) in [
            ("FROM --platform=linux/amd64 node", "", Some("linux/amd64")),
            ("from --platform=\"arm64\" node as a\nFROM a\nRUN <<E\nfrom os import path\nE", "", Some("linux/arm64")),
            ("FROM --platform=${BUILDPLATFORM} node", "", Some("$BUILDPLATFORM")),
            ("FROM --platform=linux/$TARGETARCH node", "", None),
            ("FROM --platform=linux/amd64 scratch", "", None),
            (stages, "", None),
            (stages, "--target=build", Some("linux/amd64")),
            (stages, "--target=absent", None),
        ] {
            assert_eq!(final_platform(dockerfile, &[flag.to_owned()]).as_deref(), expected, "{dockerfile}");
        }
    }

    #[test]
    fn renamed_base_becomes_a_context() {
        for (dockerfile, original, expected) in [
            ("FROM base", "base:latest", Some("base")),
            ("FROM team/base:1", "team/base:1", Some("team/base:1")),
            ("FROM alpine AS base\nFROM base", "base:latest", None),
            ("FROM alpine", "base:latest", None),
        ] {
            assert_eq!(context_for(dockerfile, &[], original).as_deref(), expected, "{dockerfile}");
        }
    }

    #[test]
    fn references_to_an_image_are_found() {
        for (dockerfile, flag, expected) in [
            ("FROM team/base", "", true),
            ("from \\\n  $REGISTRY/base:$TAG as build", "", true),
            ("ARG BASE=team/base:1\nFROM $BASE", "", true),
            ("FROM ${BASE:-base}", "", true),
            ("ARG BASE\nFROM $BASE", "--build-arg=BASE=team/base:1", true),
            ("FROM scratch\nCOPY --from=team/base:1 /a /a", "", true),
            ("FROM os", "--build-context=os=docker-image://team/base:1", true),
            ("FROM database\nWORKDIR /base", "--target=base", false),
        ] {
            assert_eq!(may_refer_to(dockerfile, &[flag.to_owned()], "team/base:1"), expected, "{dockerfile}");
        }
    }
}
