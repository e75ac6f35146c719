//! Streams of HTTP/2, which the library wants to have served beside each other.

use hyper::rt::Executor;
use seams::Tasks;

/// Serves them in tasks of their own.
#[derive(Clone)]
pub(crate) struct StreamExecutor(pub(crate) Tasks);

impl<F: Future<Output = ()> + Send + 'static> Executor<F> for StreamExecutor {
    fn execute(&self, stream: F) {
        self.0.spawn_graceful("HTTP/2 stream", stream);
    }
}
