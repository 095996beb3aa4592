//! The `Lock` service. Each request creates a key under the lock's name; the oldest key holds the lock.

use folkmoot_proto::etcdserverpb as pb;
use folkmoot_proto::v3lockpb::{LockRequest, LockResponse, UnlockRequest, UnlockResponse, lock_server};
use pb::request_op::Request as Op;
use tonic::{Request, Response, Status};

use super::Answer;
use super::recipe::{QueueEntry, Recipe, first_of, first_under, queue_key, queue_prefix, revision_of};
use crate::member::NodeHandle;

/// The `Lock` service.
pub struct Lock {
    recipe: Recipe,
}

impl Lock {
    /// Creates the service on this member.
    pub fn new(node: NodeHandle) -> Self {
        Self { recipe: Recipe::new(node) }
    }
}

#[tonic::async_trait]
impl lock_server::Lock for Lock {
    async fn lock(&self, request: Request<LockRequest>) -> Answer<LockResponse> {
        let recipe = self.recipe.of(&request);
        let request = request.into_inner();
        let lease = recipe.lease(request.lease).await?;
        let prefix = queue_prefix(&request.name);
        let key = queue_key(&prefix, lease);

        let put = pb::PutRequest { key: key.clone(), lease, ..pb::PutRequest::default() };
        let get_own_key = pb::RangeRequest { key: key.clone(), ..pb::RangeRequest::default() };
        let if_new = vec![Op::RequestPut(put), Op::RequestRange(first_under(&prefix))];
        let if_queued = vec![Op::RequestRange(get_own_key), Op::RequestRange(first_under(&prefix))];
        let (joined, new_entry) = recipe.join_queue(&key, if_new, if_queued).await?;
        // `succeeded` means that the key is new. In both branches, response 1 is the oldest key of the queue.
        let created = if joined.succeeded {
            revision_of(&joined)
        } else {
            first_of(&joined, 0).map_or(0, |kv| kv.create_revision)
        };

        let holder = first_of(&joined, 1);
        let is_first = holder.is_none_or(|holder| holder.create_revision == created);
        if is_first {
            // Dropping the entry would delete the key.
            if let Some(entry) = new_entry {
                entry.keep();
            }
            return Ok(Response::new(LockResponse { header: joined.header, key }));
        }

        // Deletes the key if the wait fails or the client disconnects.
        let entry = new_entry.unwrap_or_else(|| QueueEntry::new(recipe.clone(), key.clone(), created));
        let response =
            entry.wait(&prefix).await?.ok_or_else(|| Status::unknown("mutex: session is expired"))?;
        Ok(Response::new(LockResponse { header: response.header, key }))
    }

    async fn unlock(&self, request: Request<UnlockRequest>) -> Answer<UnlockResponse> {
        let recipe = self.recipe.of(&request);
        let response = recipe.delete(request.into_inner().key).await?;
        Ok(Response::new(UnlockResponse { header: response.header }))
    }
}
