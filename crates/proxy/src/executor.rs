//! The executor on which hyper runs HTTP/2 streams.

use hyper::rt::Executor;
use seams::Tasks;

/// Spawns an async task for each stream.
#[derive(Clone)]
pub(crate) struct StreamExecutor(pub(crate) Tasks);

impl<F: Future<Output = ()> + Send + 'static> Executor<F> for StreamExecutor {
    fn execute(&self, stream: F) {
        self.0.spawn_graceful("HTTP/2 stream", stream);
    }
}
