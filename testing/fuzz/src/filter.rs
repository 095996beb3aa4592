//! The agent's parser and evaluator of Consul's filter expressions.

use folkmoot_agent::consul::filter::{Filter, shape};
use serde_json::json;

/// An expression and its negation never have the same result.
pub fn agent_filter(data: &[u8]) {
    let row = json!({
        "Service": {"ID": "web", "Port": 80, "Tags": ["blue"], "Meta": {"city": "Köln"}},
        "Checks": [{"Status": "passing"}, {"Status": "warning"}],
    });
    let run = |text: &str| Filter::parse(text, &shape::HEALTH)?.apply(|predicate| predicate.accepts(&row));

    let text = String::from_utf8_lossy(data);
    // The negation alone can exceed a limit.
    if let (Ok(plain), Ok(negated)) = (run(&text), run(&format!("not ({text})"))) {
        assert_ne!(plain, negated);
    }
}
