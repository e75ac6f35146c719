//! An in-memory API of a manager's own container engine.

use super::OTHER;
use async_trait::async_trait;
use bytes::Bytes;
use http::{Request, Response};
use http_body_util::Full;
use hyper::body::Incoming;
use hyper::service::service_fn;
use hyper_util::rt::TokioIo;
use parking_lot::Mutex;
use seams::{BoxStream, Tasks};
use serde_json::{Value, json};
use std::convert::Infallible;
use std::sync::Arc;
use swarmlite_api::EngineDial;

/// The name of a container for which the engine accepts requests, but never responds.
pub(super) const HANGING: &str = "hanging";

/// Describes its containers. Most other responses name the stack [`OTHER`], which reveals a response that is passed on
/// to a limited user.
#[derive(Clone, Default)]
pub(super) struct FakeEngine {
    /// The descriptions of the containers. Each also describes an image that was committed from the container.
    pub(super) containers: Arc<Mutex<Vec<Value>>>,
    /// The paths of the requests that could change something.
    pub(super) writes: Arc<Mutex<Vec<String>>>,
    tasks: Tasks,
}

impl FakeEngine {
    fn respond(&self, request: &Request<Incoming>) -> Response<Full<Bytes>> {
        let path = request.uri().path();
        if !request.method().is_safe() {
            self.writes.lock().push(path.to_owned());
        }
        let containers = self.containers.lock();
        let summary = |c: &Value| json!({"Id": c["Id"], "Names": [c["Name"]], "Labels": c["Config"]["Labels"]});
        let segments: Vec<&str> = path.split('/').collect();
        let found = match segments[..] {
            _ if segments.contains(&"distribution") => None,
            [.., "_ping" | "version" | "info"] => Some(json!({"ApiVersion": "1.47", "MinAPIVersion": "1.24"})),
            [.., "containers", "json"] => Some(Value::Array(containers.iter().map(summary).collect())),
            [.., "containers" | "images", name, "json"] => {
                containers.iter().find(|c| c["Id"] == name || c["Name"] == name).cloned()
            }
            [.., "networks"] => Some(json!([{"Name": OTHER}])),
            [.., "networks", _] => None,
            _ => Some(json!({"Name": OTHER})),
        };
        let (status, body) = found.map_or((404_u16, json!({"message": "not found"})), |body| (200, body));
        let head = Response::builder().status(status).header("content-type", "application/json");
        head.body(Full::new(Bytes::from(format!("{body}\n")))).unwrap()
    }
}

#[async_trait]
impl EngineDial for FakeEngine {
    async fn connect(&self) -> std::io::Result<BoxStream> {
        let (ours, theirs) = tokio::io::duplex(64 << 10);
        let engine = self.clone();
        let service = service_fn(move |request: Request<Incoming>| {
            let (response, hangs) = (engine.respond(&request), request.uri().path().contains(HANGING));
            async move {
                if hangs {
                    std::future::pending::<()>().await;
                }
                Ok::<_, Infallible>(response)
            }
        });
        let connection = hyper::server::conn::http1::Builder::new().serve_connection(TokioIo::new(theirs), service);
        self.tasks.spawn("engine", async move { drop(connection.await) });
        Ok(Box::new(ours))
    }

    fn endpoint(&self) -> String {
        "memory".to_owned()
    }
}
