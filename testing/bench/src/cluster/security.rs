//! Sets up client TLS and user authentication on a benchmark cluster. The members communicate with each other without
//! TLS.

use folkmoot_harness::Authority;
use folkmoot_proto::{authpb, etcdserverpb as pb};

use super::{Cluster, ServerError};
use crate::payload::{KEY_PREFIX, prefix_end};
use crate::wire::Access;

/// Password of all users.
const PASSWORD: &str = "bench-password";
/// Name of the user and role that the load runs as. It is not root, because servers skip permission checks for root.
const WRITER: &str = "writer";

impl Cluster {
    /// Makes the members require TLS from clients after their next start.
    pub fn require_tls(&mut self) -> Result<(), ServerError> {
        let authority = Authority::create(self.members[0].dir.path(), "authority");
        let issued = authority.issue("server", &["127.0.0.1"]);
        let access = Access::trusting(&authority.certificate())
            .map_err(|error| ServerError(format!("cannot configure TLS: {error}")))?;
        for member in &mut self.members {
            member.access = access.clone();
            member.process.settings.tls = true;
            member.process.settings.flags.extend([
                format!("--cert-file={}", issued.certificate.display()),
                format!("--key-file={}", issued.key.display()),
            ]);
        }
        Ok(())
    }

    /// Enables authentication. Creates the user `WRITER`, which can read and write the keys under `KEY_PREFIX`, and
    /// returns its credentials.
    pub async fn enable_auth(&mut self) -> Result<Access, ServerError> {
        let member = &self.members[self.leader().await?.index];
        for name in ["root", WRITER] {
            let user =
                pb::AuthUserAddRequest { name: name.into(), password: PASSWORD.into(), ..Default::default() };
            member.call::<()>("/etcdserverpb.Auth/UserAdd", &user).await?;
            let role = pb::AuthRoleAddRequest { name: name.into() };
            member.call::<()>("/etcdserverpb.Auth/RoleAdd", &role).await?;
            let grant = pb::AuthUserGrantRoleRequest { user: name.into(), role: name.into() };
            member.call::<()>("/etcdserverpb.Auth/UserGrantRole", &grant).await?;
        }
        let perm = Some(authpb::Permission {
            perm_type: authpb::permission::Type::Readwrite as i32,
            key: KEY_PREFIX.into(),
            range_end: prefix_end(KEY_PREFIX),
        });
        let grant = pb::AuthRoleGrantPermissionRequest { name: WRITER.into(), perm };
        member.call::<()>("/etcdserverpb.Auth/RoleGrantPermission", &grant).await?;
        member.call::<()>("/etcdserverpb.Auth/AuthEnable", &pb::AuthEnableRequest {}).await?;

        let log_in = async |name: &str| {
            let request = pb::AuthenticateRequest { name: name.into(), password: PASSWORD.into() };
            let response: pb::AuthenticateResponse =
                member.call("/etcdserverpb.Auth/Authenticate", &request).await?;
            Ok::<_, ServerError>(Access { token: Some(response.token), ..member.access.clone() })
        };
        let root = log_in("root").await?;
        let writer = log_in(WRITER).await?;
        for member in &mut self.members {
            member.access = root.clone();
        }
        Ok(writer)
    }
}
