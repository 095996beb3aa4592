//! Decides whether the response to a progress request may advance the watches of a stream.

use folkmoot_proto::etcdserverpb as pb;
use folkmoot_proto::etcdserverpb::maintenance_client::MaintenanceClient;

use crate::transport::Connections;

/// The first releases of etcd 3.4 and 3.5 whose response never overtakes an event. Kubernetes requires the same ones.
const FIXED_IN_3_4: [u32; 3] = [3, 4, 31];
const FIXED_IN_3_5: [u32; 3] = [3, 5, 13];

/// Returns whether the member behind `client` sends its progress only after all earlier events. A member that does not
/// report its version counts as an old one.
pub(super) async fn is_ordered(
    connections: &Connections,
    mut client: MaintenanceClient<tonic::transport::Channel>,
) -> bool {
    // The request takes the connection of the stream, because another one may lead to another member behind a proxy.
    let request = connections.stream_request(pb::StatusRequest {}, &connections.current_token());
    client.status(request).await.is_ok_and(|status| is_fixed(&status.get_ref().version))
}

fn is_fixed(version: &str) -> bool {
    let numbers: Vec<u32> = version.split('.').map_while(|number| number.parse().ok()).collect();
    match <[u32; 3]>::try_from(numbers) {
        Ok(release @ [3, 4, _]) => release >= FIXED_IN_3_4,
        Ok(release) => release >= FIXED_IN_3_5,
        Err(_) => false,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_release_with_the_fix_is_trusted() {
        assert_eq!(["3.4.31", "3.5.13", "3.6.0", "4.0.0"].map(is_fixed), [true; 4]);
        assert_eq!(["3.3.40", "3.4.30", "3.5.12", "3.6.0-alpha.0", ""].map(is_fixed), [false; 5]);
    }
}
