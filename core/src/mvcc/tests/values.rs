//! Eviction of cached values.

use super::*;

fn in_memory(world: &World) -> Vec<String> {
    let state = world.store.shared.state.read();
    state.values.check(&state.tree);
    let kept = state.tree.iter().filter(|live| live.content.value().is_some());
    kept.map(|live| live.key().escape_ascii().to_string()).collect()
}

#[test]
fn only_stored_values_are_evicted_oldest_first() {
    // Enough for two values of ten bytes with their overhead.
    let mut world = World::new(374);
    for key in ["a", "b", "c", "d"] {
        world.put(key, "ten bytes.");
    }
    assert_eq!(in_memory(&world), ["a", "b", "c", "d"], "nothing is stored yet");
    world.store_batches(1);
    assert_eq!(in_memory(&world), ["b", "c", "d"]);
    world.store_all();
    assert_eq!(in_memory(&world), ["c", "d"]);
    assert_eq!(values(&world.read(&range("\0", "\0")).unwrap().kvs), ["ten bytes."; 4]);
}

#[test]
fn an_overwritten_or_deleted_value_frees_its_cache_space() {
    let mut world = World::new(374);
    world.put("a", "ten bytes.");
    world.put("b", "ten bytes.");
    world.put("a", "another 10");
    world.delete("b", "");
    world.put("c", "ten bytes.");
    world.store_all();
    assert_eq!(in_memory(&world), ["a", "c"]);
    assert_eq!(world.store.value_bytes(), 372);
}

#[test]
fn empty_values_cost_nothing_and_are_cached_after_a_restart() {
    let mut world = World::new(0);
    world.put("a", "");
    world.store_all();
    world.engine.flush().unwrap();
    world.crash();
    let state = world.store.shared.state.read();
    assert_eq!(state.tree.iter().next().unwrap().cached_value(), Some(Bytes::new()));
    assert_eq!(state.values.bytes(), 0);
}

#[test]
fn a_hot_key_does_not_fill_the_eviction_queue() {
    let mut world = World::new(1 << 20);
    world.put("seldom", "value");
    for round in 0..10_000 {
        world.put("often", &round.to_string());
        world.store_all();
        world.log.clear();
    }
    let state = world.store.shared.state.read();
    assert!(state.values.queue_len() <= 1100, "{}", state.values.queue_len());
    drop(state);
    assert_eq!(in_memory(&world), ["often", "seldom"]);
}
