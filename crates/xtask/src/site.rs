//! `cargo xtask site`: builds the manual as a searchable site with mdBook, and checks its links.
//!
//! The site contains the README and every file that can be reached from it by links, at the same paths as in the
//! repository. The Markdown files therefore need no changes. The table of contents is derived from [`INDEX`].

use crate::{cited_sections, run, tools};
use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

/// The version of mdBook. It is pinned, because the anchors of headings depend on it.
const VERSION: &str = "0.5.2";
/// The time limit for mdBook.
const TIMEOUT: Duration = Duration::from_secs(120);
/// The start page.
const HOME: &str = "README.md";
/// The page whose sections and links define the table of contents.
const INDEX: &str = "docs/README.md";
/// The configuration of mdBook.
const CONFIG: &str = r#"[book]
title = "Swarmlite"

[build]
create-missing = false
# These would rename each README.md to index.html, without changing the links to it.
use-default-preprocessors = false

[output.html]
# This would turn the two hyphens of a flag into a dash.
smart-punctuation = false
no-section-label = true
# mdBook's error page works only if the site's URL is known.
input-404 = ""
print.enable = false
fold.enable = true
# Running an example would send it to another host.
playground.runnable = false
"#;

/// File contents by path. A path is relative to the root of the repository or of the site.
type Files = BTreeMap<String, Vec<u8>>;

/// Runs `cargo xtask site`.
pub(crate) fn command(args: &[String]) -> Result<(), String> {
    if !args.is_empty() {
        return Err("usage: cargo xtask site".into());
    }
    println!("{}", build()?.join("index.html").display());
    Ok(())
}

/// Builds the site, checks its links, and returns its directory.
pub(crate) fn build() -> Result<PathBuf, String> {
    let prefix = tools::from_conda_forge(&format!("mdbook-{VERSION}"), &[format!("mdbook =={VERSION}").as_str()])?;
    let (book, site) = (run::target().join("xtask/site"), run::target().join("site"));
    let mut sources = linked_files(&run::root())?;
    let is_unlinked = |name: &String| name.ends_with(".md") && !sources.contains_key(&format!("docs/{name}"));
    if let Some(name) = read_all(&run::root().join("docs"))?.into_keys().find(is_unlinked) {
        return Err(format!("docs/{name}: no page links to this page; add it to {INDEX}"));
    }
    let summary = summary(&sources);
    sources.insert("SUMMARY.md".into(), summary.into_bytes());
    run::empty_directory(&book)?;
    write(&book.join("book.toml"), CONFIG.as_bytes())?;
    for (name, content) in &sources {
        write(&book.join("src").join(name), content)?;
    }
    let mut mdbook = Command::new(prefix.join("bin/mdbook"));
    let logged = run::logged(mdbook.arg("build").arg(&book).arg("--dest-dir").arg(&site), "site", TIMEOUT)?;
    // mdBook only warns about text that it drops, such as a `<placeholder>` outside a code span.
    if !logged.ok || logged.log.contains("WARN") {
        return Err(format!("mdBook reported problems in the manual:\n{}", run::tail(&logged.log, 30)));
    }
    let crates = read_all(&run::root().join("crates"))?;
    let broken = [broken_links(&read_all(&site)?), cited_sections::violations(&sources, &crates)].concat();
    if broken.is_empty() { Ok(site) } else { Err(broken.join("\n")) }
}

/// Reads the start page and every file that can be reached from it. A link to a directory adds a list of its files.
fn linked_files(root: &Path) -> Result<Files, String> {
    let (mut files, mut pending) = (Files::new(), vec![HOME.to_owned()]);
    while let Some(name) = pending.pop() {
        let path = root.join(&name);
        let name = if path.is_dir() { format!("{name}/index.md") } else { name };
        // A missing file is reported later, together with the page that links to it.
        if files.contains_key(&name) || !path.exists() {
            continue;
        }
        let content = if path.is_dir() { listing(&path).into_bytes() } else { read(&path)? };
        if name.ends_with(".md") {
            let text = String::from_utf8_lossy(&content);
            pending.extend(markdown_links(&text).filter_map(|link| resolve(&name, link)));
        }
        files.insert(name, content);
    }
    Ok(files)
}

/// Returns a page that links to the files in a directory.
fn listing(directory: &Path) -> String {
    let name = |path: &Path| path.file_name().unwrap_or_default().to_string_lossy().into_owned();
    let files = run::files(directory).into_iter().filter(|path| path.parent() == Some(directory));
    let mut items: Vec<String> = files.map(|path| format!("- [{0}]({0})\n", name(&path))).collect();
    items.sort();
    format!("# Files in {}\n\n{}", name(directory), items.concat())
}

/// Returns mdBook's table of contents. A page belongs to the last section of [`INDEX`] that links to it without an
/// anchor. Any other page is nested in the README of its directory, or else listed at the end.
fn summary(files: &Files) -> String {
    let text = |name: &str| String::from_utf8_lossy(files.get(name).map_or(&[][..], Vec::as_slice));
    let entry = |name: &str| {
        let page = text(name);
        format!("[{}]({name})\n", page.lines().find_map(|line| line.strip_prefix("# ")).unwrap_or(name))
    };
    let is_chapter = |name: &str| name.ends_with(".md") && name != HOME && name != INDEX && files.contains_key(name);
    let index = text(INDEX);
    let mut listed: Vec<(&str, String)> = Vec::new();
    for section in index.split("\n## ").skip(1) {
        let heading = section.lines().next().unwrap_or_default();
        let links = markdown_links(section).filter(|link| !link.contains('#'));
        for name in links.filter_map(|link| resolve(INDEX, link)).filter(|name| is_chapter(name)) {
            listed.retain(|(_, other)| *other != name);
            listed.push((heading, name));
        }
    }
    let is_listed = |name: &str| listed.iter().any(|(_, other)| other == name);
    let mut others: Vec<&str> =
        files.keys().map(String::as_str).filter(|name| is_chapter(name) && !is_listed(name)).collect();
    let (mut summary, mut current) = (entry(HOME) + &entry(INDEX), "");
    for (heading, name) in &listed {
        if *heading != current {
            current = *heading;
            summary.push_str(&format!("\n# {heading}\n\n"));
        }
        summary.push_str(&format!("- {}", entry(name)));
        if let Some(directory) = name.strip_suffix("README.md") {
            for child in others.extract_if(.., |other| other.starts_with(directory)) {
                summary.push_str(&format!("  - {}", entry(child)));
            }
        }
    }
    summary.push_str("\n# Other pages\n\n");
    summary.extend(others.iter().map(|name| format!("- {}", entry(name))));
    summary
}

/// Returns the targets of the inline links and images in a Markdown text.
fn markdown_links(text: &str) -> impl Iterator<Item = &str> {
    text.split("](").skip(1).filter_map(|piece| piece.split_once(')')).map(|(link, _)| link)
}

/// Returns whether a link names another host, or has a scheme such as `mailto:`.
fn is_external(link: &str) -> bool {
    link.starts_with("//") || link.split(['/', '#']).next().is_some_and(|start| start.contains(':'))
}

/// Returns the path that a link on `page` refers to, without its anchor. Returns `None` if it is outside the root.
fn resolve(page: &str, link: &str) -> Option<String> {
    if is_external(link) || link.starts_with('/') {
        return None;
    }
    let file = link.split('#').next().unwrap_or_default();
    if file.is_empty() {
        return Some(page.to_owned());
    }
    let mut parts: Vec<&str> = page.split('/').collect();
    parts.pop();
    for part in file.split('/').filter(|part| !matches!(*part, "" | ".")) {
        if part == ".." {
            parts.pop()?;
        } else {
            parts.push(part);
        }
    }
    (!parts.is_empty()).then(|| parts.join("/"))
}

/// Returns one line for each link to a missing file or anchor, and for each file that a page loads from another host.
fn broken_links(site: &Files) -> Vec<String> {
    let pages = site.iter().filter(|(name, _)| name.ends_with(".html"));
    let pages: BTreeMap<&str, _> = pages.map(|(name, html)| (name.as_str(), String::from_utf8_lossy(html))).collect();
    let mut found = Vec::new();
    for (page, html) in &pages {
        for (element, link) in html_links(html) {
            if is_external(link) {
                found.extend((element != "a").then(|| format!("{page}: loads `{link}` from another host")));
                continue;
            }
            let target = resolve(page, link)
                .and_then(|path| [format!("{path}/index.html"), path].into_iter().find(|path| site.contains_key(path)));
            let anchor = link.split_once('#').map_or("", |(_, anchor)| anchor);
            let has_anchor = |target: &str| {
                anchor.is_empty() || pages.get(target).is_some_and(|html| html.contains(&format!(" id=\"{anchor}\"")))
            };
            if !target.as_deref().is_some_and(has_anchor) {
                found.push(format!("{page}: broken link to `{link}`; correct it in the page's Markdown file"));
            }
        }
    }
    found
}

/// Returns the element name and the URL of each `href` and `src` attribute.
fn html_links(html: &str) -> impl Iterator<Item = (&str, &str)> {
    html.split('<').skip(1).filter_map(|piece| {
        let (tag, _) = piece.split_once('>')?;
        let (_, value) = tag.split_once(" href=\"").or_else(|| tag.split_once(" src=\""))?;
        Some((tag.split_whitespace().next()?, value.split_once('"')?.0))
    })
}

/// Reads all files below a directory.
fn read_all(directory: &Path) -> Result<Files, String> {
    let name = |path: &Path| path.strip_prefix(directory).unwrap_or(path).to_string_lossy().into_owned();
    run::files(directory).iter().map(|path| read(path).map(|content| (name(path), content))).collect()
}

fn read(path: &Path) -> Result<Vec<u8>, String> {
    fs::read(path).map_err(|error| format!("failed to read {}: {error}", path.display()))
}

fn write(path: &Path, content: &[u8]) -> Result<(), String> {
    let written = fs::create_dir_all(path.parent().unwrap_or(path)).and_then(|()| fs::write(path, content));
    written.map_err(|error| format!("failed to write {}: {error}", path.display()))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn files(list: &[(&str, &str)]) -> Files {
        list.iter().map(|(name, text)| ((*name).to_owned(), text.as_bytes().to_vec())).collect()
    }

    #[test]
    fn links_resolve_only_within_the_root() {
        for (link, expected) in [
            ("b.md#x", Some("docs/b.md")),
            ("#x", Some("docs/a.md")),
            ("../examples/./", Some("examples")),
            ("../../secret", None),
            ("/etc/passwd", None),
            ("https://example.org/b.md", None),
        ] {
            assert_eq!(resolve("docs/a.md", link).as_deref(), expected, "{link}");
        }
    }

    #[test]
    fn only_linked_files_are_included() {
        let root = std::env::temp_dir().join(format!("swarmlite-site-{}", std::process::id()));
        let sources = [(HOME, "[a](a.md) [b](missing.md)"), ("a.md", "[c](README.md) [d](d)"), ("d/e", ""), ("f", "")];
        for (name, content) in files(&sources) {
            write(&root.join(name), &content).expect("written");
        }
        let found = linked_files(&root);
        fs::remove_dir_all(&root).expect("removed");
        assert_eq!(found.expect("read").into_keys().collect::<Vec<_>>(), [HOME, "a.md", "d/e", "d/index.md"]);
    }

    #[test]
    fn table_of_contents_follows_the_index() {
        let index =
            "# Manual\n## Questions\n[x](b.md)\n## Guides\n[x](b.md) [x](adr/README.md)\n## More\n[x](b.md#c)\n";
        let pages = files(&[
            (HOME, "# Home"),
            (INDEX, index),
            ("docs/b.md", "# B"),
            ("docs/adr/README.md", "# Records"),
            ("docs/adr/1.md", "# One"),
            ("SECURITY.md", "# Security"),
            ("LICENSE", ""),
        ]);
        let expected = "[Home](README.md)\n[Manual](docs/README.md)\n\n# Guides\n\n- [B](docs/b.md)\n\
                        - [Records](docs/adr/README.md)\n  - [One](docs/adr/1.md)\n\n\
                        # Other pages\n\n- [Security](SECURITY.md)\n";
        assert_eq!(summary(&pages), expected);
    }

    #[test]
    fn missing_files_missing_anchors_and_foreign_resources_are_reported() {
        let check = |html: &str| broken_links(&files(&[("a.html", html), ("d/index.html", r#"<h2 id="x">"#)]));
        for html in [r#"<a href="d">"#, r#"<a href="d/index.html#x">"#, r#"<a href="https://example.org">"#] {
            assert_eq!(check(html), Vec::<String>::new(), "{html}");
        }
        for html in [
            r#"<a href="b.html">"#,
            r#"<a href="d/index.html#y">"#,
            r##"<a class="c" href="#x">"##,
            r#"<a href="/a.html">"#,
            r#"<img src="b.png">"#,
            r#"<script src="//example.org/a.js">"#,
        ] {
            assert_eq!(check(html).len(), 1, "{html}");
        }
    }
}
