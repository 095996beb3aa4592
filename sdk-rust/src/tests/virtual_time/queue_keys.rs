//! Reads the keys of the queue `q`.

use bytes::Bytes;

use crate::client::Client;
use crate::kv::Get;
use crate::recipes::message_queue::layout::Attempts;

/// Counts the keys in one of the queue's folders.
pub async fn count(client: &Client, folder: &str) -> i64 {
    client.get(Get::prefix(format!("q/{folder}/")).count_only()).await.unwrap().count
}

/// Returns why the last attempt at a message has failed. A record that outlasts its claim stands for a crash.
pub async fn last_error(client: &Client, id: &str) -> Option<String> {
    let attempts = Attempts::parse(client.get(format!("q/attempts/{id}")).await.unwrap().first()?);
    let is_held = client.get(format!("q/claims/{id}")).await.unwrap().count > 0;
    if is_held { attempts.error } else { attempts.without_claim().error }
}

/// Returns the values of the dead letters, with their attempts.
pub async fn dead_letters(client: &Client) -> Vec<(Bytes, Attempts)> {
    let letters = client.get(Get::prefix("q/dead/")).await.unwrap().kvs;
    let attempts = client.get(Get::prefix("q/dead-attempts/")).await.unwrap().kvs;
    assert_eq!(letters.len(), attempts.len());
    letters.into_iter().map(|kv| kv.value).zip(attempts.iter().map(Attempts::parse)).collect()
}
