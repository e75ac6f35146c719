//! Tests images that have several platforms.

use super::*;
use model::Platform;

/// Returns an image with a variant for each architecture. A variant's only layer contains the name of its architecture.
fn image_for(architectures: &[&str]) -> TestImage {
    let (mut variants, mut chunks) = (Vec::new(), Vec::new());
    for (index, architecture) in architectures.iter().enumerate() {
        let (data, mut hasher) = (architecture.as_bytes(), BlobHasher::default());
        hasher.add(data);
        let layer = Layer { diff_id: digest_of(data), compression: Compression::Gzip, blob: hasher.finish() };
        let rootfs = serde_json::json!({ "diff_ids": [layer.diff_id] });
        let config = serde_json::json!({ "os": "linux", "architecture": architecture, "rootfs": rootfs, "n": index });
        let config = config.to_string().into_bytes();
        variants.push(Manifest { config: digest_of(&config), layers: vec![layer], variants: Vec::new() });
        chunks.extend([config, data.to_vec()]);
    }
    let combined = Manifest::combine(variants);
    let encoded = combined.encode().unwrap();
    let manifest = digest_of(&encoded);
    chunks.push(encoded);
    let chunks = chunks.into_iter().map(|data| (digest_of(&data), Bytes::from(data))).collect();
    TestImage { id: combined.config, manifest, diff_ids: Vec::new(), chunks }
}

// Promise: image-platforms
#[tokio::test(start_paused = true)]
async fn every_variant_is_copied_kept_delivered_and_removed() {
    let swarm = Swarm::new();
    let id = swarm.push_image(&image_for(&["amd64", "arm64"])).await.unwrap();
    for n in 0..3 {
        swarm.maintain_after(25, n).await;
        assert_eq!(swarm.manager(n).complete_images().await.unwrap(), [id.clone()].into());
        assert!(swarm.has(n, b"amd64") && swarm.has(n, b"arm64"), "manager {n}");
    }
    let mut downloader = Downloader::new(vec![swarm.peer(2)]);
    let manifest = downloader.manifest(&id).await.unwrap();
    for (machine, expected) in [("x86_64", Some("amd64")), ("aarch64", Some("arm64")), ("s390x", None)] {
        let platform = Platform { os: "linux".into(), architecture: machine.into() };
        let variant = downloader.variant(&manifest, &platform).await.ok();
        assert_eq!(variant.map(|v| v.layers[0].diff_id.clone()), expected.map(|name| digest_of(name.as_bytes())));
    }
    swarm.remove(&id).await;
    swarm.manager(0).collect_garbage().await.unwrap();
    assert!(!swarm.has(0, b"amd64") && !swarm.has(0, b"arm64"));
}

#[tokio::test(start_paused = true)]
async fn variant_with_32_bits_is_the_second_choice() {
    let swarm = Swarm::new();
    let id = swarm.push_image(&image_for(&["386", "amd64", "arm"])).await.unwrap();
    let mut downloader = Downloader::new(vec![swarm.peer(0)]);
    let manifest = downloader.manifest(&id).await.unwrap();
    for (machine, expected) in [("x86_64", "amd64"), ("aarch64", "arm")] {
        let platform = Platform { os: "linux".into(), architecture: machine.into() };
        let variant = downloader.variant(&manifest, &platform).await.unwrap();
        assert_eq!(variant.layers[0].diff_id, digest_of(expected.as_bytes()), "{machine}");
    }
}

#[tokio::test(start_paused = true)]
async fn inconsistent_variants_are_rejected() {
    let twice = Swarm::new().push_image(&image_for(&["amd64", "amd64"])).await;
    assert!(matches!(twice, Err(ImageError::Invalid(_))), "{twice:?}");
    let image = image_for(&["amd64", "arm64"]);
    let mut changed = Manifest::decode(&image.chunks[&image.manifest]).unwrap();
    let nested = Manifest::combine(vec![changed.clone(), changed.clone()]);
    changed.variants[0].config = digest_of(b"other");
    assert!(changed.encode().is_err() && nested.encode().is_err());
}

#[test]
fn manifest_of_one_platform_has_no_variants() {
    let image = image_for(&["amd64"]);
    let json: BTreeMap<String, serde_json::Value> = serde_json::from_slice(&image.chunks[&image.manifest]).unwrap();
    assert_eq!(Vec::from_iter(json.into_keys()), ["Config", "Layers"]);
    assert!(image.chunks.contains_key(&image.id));
}
