//! Members, maintenance, users and roles.

use folkmoot_bridge::{self as bridge, Access, Keys};

use crate::client::NativeClient;
use crate::completions::start_call;

#[uniffi::export]
impl NativeClient {
    pub fn members(&self, call: i64) {
        start_call!(call, self.0 => members());
    }

    pub fn member_add(&self, call: i64, peer_urls: Vec<String>, learner: bool) {
        start_call!(call, self.0 => member_add(peer_urls, learner));
    }

    pub fn member_remove(&self, call: i64, id: u64) {
        start_call!(call, self.0 => member_remove(id));
    }

    pub fn member_update(&self, call: i64, id: u64, peer_urls: Vec<String>) {
        start_call!(call, self.0 => member_update(id, peer_urls));
    }

    pub fn member_promote(&self, call: i64, id: u64) {
        start_call!(call, self.0 => member_promote(id));
    }

    pub fn status(&self, call: i64, endpoint: String) {
        start_call!(call, self.0 => status(endpoint));
    }

    pub fn alarms(&self, call: i64) {
        start_call!(call, self.0 => alarms());
    }

    pub fn alarm_disarm(&self, call: i64, alarm: bridge::Alarm) {
        start_call!(call, self.0 => alarm_disarm(alarm));
    }

    pub fn defragment(&self, call: i64, endpoint: String) {
        start_call!(call, self.0 => defragment(endpoint));
    }

    pub fn hash_kv(&self, call: i64, endpoint: String, revision: i64) {
        start_call!(call, self.0 => hash_kv(endpoint, revision));
    }

    pub fn move_leader(&self, call: i64, endpoint: String, target: u64) {
        start_call!(call, self.0 => move_leader(endpoint, target));
    }

    pub fn snapshot(&self, call: i64, endpoint: String) {
        start_call!(call, self.0 => snapshot(endpoint));
    }
}

#[derive(uniffi::Object)]
pub struct NativeAuth(pub(crate) bridge::Auth);

#[uniffi::export]
impl NativeAuth {
    pub fn enable(&self, call: i64) {
        start_call!(call, self.0 => enable());
    }

    pub fn disable(&self, call: i64) {
        start_call!(call, self.0 => disable());
    }

    pub fn is_enabled(&self, call: i64) {
        start_call!(call, self.0 => is_enabled());
    }

    pub fn user_add(&self, call: i64, name: String, password: Option<String>) {
        start_call!(call, self.0 => user_add(name, password));
    }

    pub fn user_delete(&self, call: i64, name: String) {
        start_call!(call, self.0 => user_delete(name));
    }

    pub fn user_change_password(&self, call: i64, name: String, password: String) {
        start_call!(call, self.0 => user_change_password(name, password));
    }

    pub fn user_roles(&self, call: i64, name: String) {
        start_call!(call, self.0 => user_roles(name));
    }

    pub fn users(&self, call: i64) {
        start_call!(call, self.0 => users());
    }

    pub fn user_grant_role(&self, call: i64, user: String, role: String) {
        start_call!(call, self.0 => user_grant_role(user, role));
    }

    pub fn user_revoke_role(&self, call: i64, user: String, role: String) {
        start_call!(call, self.0 => user_revoke_role(user, role));
    }

    pub fn role_add(&self, call: i64, name: String) {
        start_call!(call, self.0 => role_add(name));
    }

    pub fn role_delete(&self, call: i64, role: String) {
        start_call!(call, self.0 => role_delete(role));
    }

    pub fn roles(&self, call: i64) {
        start_call!(call, self.0 => roles());
    }

    pub fn role_permissions(&self, call: i64, role: String) {
        start_call!(call, self.0 => role_permissions(role));
    }

    pub fn role_revoke(&self, call: i64, role: String, keys: Keys) {
        start_call!(call, self.0 => role_revoke(role, keys));
    }

    pub fn role_grant(&self, call: i64, role: String, keys: Keys, access: Access) {
        start_call!(call, self.0 => role_grant(role, keys, access != Access::Write, access != Access::Read));
    }
}
