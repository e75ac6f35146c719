//! `DELETE /volumes/{name}`: deletes a volume of the local engine for good, even if a keeper protects it from pruning.

use crate::Api;
use crate::transport::reply::Reply;
use crate::transport::request::Request;
use docker_api::Failure;

pub(crate) async fn remove(api: &Api, mut request: Request, name: &str) -> Result<Reply, Failure> {
    let Ok(volume) = name.parse() else { return api.proxy(&mut request).await };
    let mut result = Err(Failure::new(500, format_args!("the deletion of volume {name} did not run")));
    let delete = Box::pin(async {
        result = api.proxy(&mut request).await;
        result.as_ref().is_ok_and(|reply| reply.status().is_success())
    });
    api.deps().swarm.let_delete(volume, delete).await;
    result
}
