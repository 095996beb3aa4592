//! The few calls to the API server of Kubernetes that these commands need.

use std::time::Duration;

use folkmoot_kubernetes::{Access, Api, Method, StatusCode, namespace_of_this_pod};
use serde_json::{Value, json};

use super::plan::{Health, Pod};
use crate::failure::{Failure, Result};

/// Largest value of `replicas` in the chart, whose role names each pod.
const PODS_MAX: u64 = 7;

/// The pods that a StatefulSet should have.
pub struct Rollout {
    /// In the order of their numbers. Their health is `Down` or `Unready` until they are probed.
    pub pods: Vec<Pod>,
    /// Time for which a pod must serve before others rely on it.
    pub steady_after: Duration,
}

/// A client for one namespace.
pub struct Kubernetes {
    api: Api,
    namespace: String,
}

impl Kubernetes {
    /// Returns a client with the service account of this pod. Fails outside a pod.
    pub fn of_this_pod() -> Result<Self> {
        let access = Access::of_this_pod().ok_or_else(|| {
            Failure::new("KUBERNETES_SERVICE_HOST is missing: run this command in a pod of the chart")
        })?;
        Ok(Self { api: Api::new(&access)?, namespace: namespace_of_this_pod()? })
    }

    /// Returns the StatefulSet, or `None` if it does not exist.
    pub async fn statefulset(&self, name: &str) -> Result<Option<Value>> {
        self.call(Method::GET, "apis/apps/v1", &format!("statefulsets/{name}"), None).await
    }

    /// Reads the pods of a StatefulSet. Fails until Kubernetes has processed its latest change.
    pub async fn rollout(&self, name: &str) -> Result<Rollout> {
        let set = self.statefulset(name).await?;
        let set = set.ok_or_else(|| Failure::new(format!("StatefulSet not found; name={name}")))?;
        if set["status"]["observedGeneration"] != set["metadata"]["generation"] {
            return Err(Failure::new(
                "Kubernetes has not processed the latest change of the StatefulSet yet",
            ));
        }

        let replicas = set["spec"]["replicas"].as_u64().unwrap_or_default();
        let mut pods = Vec::new();
        for number in 0..replicas.min(PODS_MAX) {
            let name = format!("{name}-{number}");
            let pod = match self.call(Method::GET, "api/v1", &format!("pods/{name}"), None).await? {
                Some(object) => read_pod(name, &object, &set["status"]["updateRevision"]),
                None => Pod { name, ..Pod::default() },
            };
            pods.push(pod);
        }

        let steady_after = Duration::from_secs(set["spec"]["minReadySeconds"].as_u64().unwrap_or_default());
        Ok(Rollout { pods, steady_after })
    }

    /// Deletes a pod, but never its successor.
    pub async fn delete(&self, pod: &Pod) -> Result<()> {
        let options = json!({ "preconditions": { "uid": pod.uid } });
        self.call(Method::DELETE, "api/v1", &format!("pods/{}", pod.name), Some(options)).await.map(drop)
    }

    /// Like [`Self::delete`], but fails if the disruption budget is used up.
    pub async fn evict(&self, pod: &Pod) -> Result<()> {
        let eviction = json!({
            "apiVersion": "policy/v1",
            "kind": "Eviction",
            "metadata": { "name": pod.name },
            "deleteOptions": { "preconditions": { "uid": pod.uid } },
        });
        let object = format!("pods/{}/eviction", pod.name);
        self.call(Method::POST, "api/v1", &object, Some(eviction)).await.map(drop)
    }

    /// Returns the number of pods that would use all volume claims of a StatefulSet, and at least `replicas`.
    pub async fn pods_for_claims(&self, name: &str, replicas: u64) -> Result<u64> {
        // Pods are numbered from 0, so the highest claim that is not being deleted decides.
        for number in (replicas..PODS_MAX).rev() {
            let object = format!("persistentvolumeclaims/data-{name}-{number}");
            let claim = self.call(Method::GET, "api/v1", &object, None).await?;
            if claim.is_some_and(|claim| claim["metadata"]["deletionTimestamp"].is_null()) {
                return Ok(number + 1);
            }
        }
        Ok(replicas)
    }

    /// Deletes the volume claim of a pod, if it exists. Kubernetes keeps the volume until the pod has ended.
    pub async fn delete_claim(&self, pod: &str) -> Result<()> {
        let object = format!("persistentvolumeclaims/data-{pod}");
        self.call(Method::DELETE, "api/v1", &object, None).await.map(drop)
    }

    /// Requests a URL of a pod, without credentials.
    pub async fn fetch(&self, url: &str) -> Result<(StatusCode, Vec<u8>)> {
        Ok(self.api.fetch(url).await?)
    }

    /// Returns the response, or `None` if the object does not exist.
    async fn call(
        &self,
        method: Method,
        group: &str,
        object: &str,
        body: Option<Value>,
    ) -> Result<Option<Value>> {
        let path = format!("{group}/namespaces/{}/{object}", self.namespace);
        match self.api.call(method, &path, body.as_ref()).await {
            Err(error) if error.status == Some(StatusCode::NOT_FOUND) => Ok(None),
            response => Ok(Some(response?)),
        }
    }
}

/// Converts a pod object of the API. `current_revision` identifies the current template of the StatefulSet.
fn read_pod(name: String, object: &Value, current_revision: &Value) -> Pod {
    let metadata = &object["metadata"];
    let status = &object["status"];
    let entries = |list: &str| status[list].as_array().into_iter().flatten();

    let is_terminating = !metadata["deletionTimestamp"].is_null();
    let is_ready =
        entries("conditions").any(|condition| condition["type"] == "Ready" && condition["status"] == "True");
    let has_started = entries("containerStatuses")
        .any(|container| container["name"] == "member" && container["started"] == true);
    Pod {
        name,
        uid: metadata["uid"].as_str().unwrap_or_default().to_owned(),
        address: status["podIP"].as_str().and_then(|text| text.parse().ok()),
        is_outdated: metadata["labels"]["controller-revision-hash"] != *current_revision,
        is_terminating,
        is_ready: is_ready && !is_terminating,
        health: if has_started { Health::Unready } else { Health::Down },
    }
}
