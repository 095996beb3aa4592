//! Spring's profiles: the properties that select the documents of an item.

use std::collections::{BTreeMap, BTreeSet};

use serde_json::{Map, Value};

use crate::spring::{self, Segment};

/// The profile that is active if no other is.
const DEFAULT: &str = "default";
const OPERATORS: [char; 5] = ['(', ')', '&', '|', '!'];
/// Length of the condition of one document. It bounds the recursion of the parser.
const CONDITION_BYTES_MAX: usize = 512;
/// Most profiles in one expression with `&`. A publisher tries their combinations.
const COMBINED_MAX: usize = 8;
/// Most sets of profiles that a publisher checks.
const CHOICES_MAX: usize = 128;
/// Number of segments in `spring.profiles.group`.
const GROUP_PREFIX_SEGMENTS: usize = 3;

/// Names of profiles.
pub type Profiles = BTreeSet<String>;

/// Returns whether an expression can refer to a profile with this name.
pub fn is_name(name: &str) -> bool {
    !name.is_empty() && name.trim() == name && !name.contains(OPERATORS) && !name.contains(',')
}

/// Returns whether a text has a placeholder. Spring expands `${…}`, and Maven `@…@`.
fn has_placeholder(text: &str) -> bool {
    text.contains("${") || text.starts_with('@')
}

/// Returns whether a key at the root of a document may hold [`Settings`].
pub fn may_be_setting(key: &str) -> bool {
    spring::segments(key).next().is_some_and(|first| first.text.eq_ignore_ascii_case("spring"))
}

/// Returns whether a property is the condition of its document.
pub fn is_condition(name: &str) -> bool {
    may_be_setting(name) && spring::uniform(name).starts_with("spring/config/activate/onprofile/")
}

enum Expression {
    Profile(String),
    Not(Box<Expression>),
    All(Vec<Expression>),
    Any(Vec<Expression>),
}

impl Expression {
    /// Parses operands with one kind of operator between them. Returns the text after them, too.
    fn parse(text: &str) -> Option<(Self, &str)> {
        let (first, mut rest) = Self::parse_operand(text)?;
        let operator = if rest.starts_with('&') { '&' } else { '|' };
        let mut operands = vec![first];
        while let Some(next) = rest.strip_prefix(operator) {
            let (operand, after) = Self::parse_operand(next)?;
            operands.push(operand);
            rest = after;
        }

        let expression = if operator == '&' { Self::All(operands) } else { Self::Any(operands) };
        Some((expression, rest))
    }

    /// Parses a name, a negation or an expression in parentheses, and returns the text after it; `None` if it is
    /// malformed.
    fn parse_operand(text: &str) -> Option<(Self, &str)> {
        let text = text.trim_start();
        if let Some(negated) = text.strip_prefix('!') {
            let (operand, rest) = Self::parse_operand(negated)?;
            // Spring extends a double negation to the operands after it.
            if matches!(operand, Self::Not(_)) {
                return None;
            }
            return Some((Self::Not(operand.into()), rest));
        }
        if let Some(inner) = text.strip_prefix('(') {
            let (expression, rest) = Self::parse(inner)?;
            return Some((expression, rest.strip_prefix(')')?.trim_start()));
        }

        let (name, rest) = text.split_at(text.find(OPERATORS).unwrap_or(text.len()));
        (!name.is_empty()).then(|| (Self::Profile(name.trim_end().to_owned()), rest))
    }

    fn matches(&self, active: &Profiles) -> bool {
        match self {
            Self::Profile(name) => active.contains(name),
            Self::Not(operand) => !operand.matches(active),
            Self::All(operands) => operands.iter().all(|operand| operand.matches(active)),
            Self::Any(operands) => operands.iter().any(|operand| operand.matches(active)),
        }
    }

    fn names(&self) -> Profiles {
        match self {
            Self::Profile(name) => [name.clone()].into(),
            Self::Not(operand) => operand.names(),
            Self::All(operands) | Self::Any(operands) => operands.iter().flat_map(Self::names).collect(),
        }
    }

    /// Returns a smallest set of profiles that matches, if there is one.
    fn example(&self) -> Result<Option<Profiles>, String> {
        let names = self.names();
        if names.len() > COMBINED_MAX {
            return Err(format!(
                "on-profile combines more than {COMBINED_MAX} profiles, use spring.profiles.group"
            ));
        }

        // Each bit selects one of the names.
        let subset = |bits: usize| -> Profiles {
            let chosen = names.iter().enumerate().filter(|(index, _)| bits & (1 << index) != 0);
            chosen.map(|(_, name)| name.clone()).collect()
        };
        // The empty set would activate the profiles that the items name.
        let only_default = Profiles::from([DEFAULT.to_owned()]);
        let subsets = (1..1 << names.len()).map(subset);
        let candidates = std::iter::once(only_default).chain(subsets);
        Ok(candidates.filter(|profiles| self.matches(profiles)).min_by_key(Profiles::len))
    }
}

/// The properties of one document that concern profiles.
#[derive(Default)]
pub struct Settings {
    /// The document applies if one of these matches, or if there are none.
    conditions: Vec<Expression>,
    /// Those conditions as they are written, sorted and with commas.
    pub on_profile: String,
    active: Option<Vec<String>>,
    default: Option<Vec<String>>,
    include: Vec<String>,
    groups: BTreeMap<String, Vec<String>>,
}

impl Settings {
    /// Reads a document. Fails for the settings that Spring refuses, and for those that would have no effect here.
    pub fn of(document: &Value) -> Result<Self, String> {
        let mut properties = Map::new();
        spring::flatten("", document, str::to_owned, &mut properties);

        let mut settings = Self::default();
        let mut conditions = Vec::new();
        for (name, value) in &properties {
            let text = value.as_str().unwrap_or_default();
            // The elements `a[0]` and `a[1]` both belong to the list `a`.
            let is_element = spring::segments(name).last().and_then(Segment::index).is_some();

            let name = match name.rsplit_once('[') {
                Some((list, _)) if is_element => list,
                _ => name.as_str(),
            };
            let list = match spring::uniform(name).as_str() {
                "spring/config/activate/onprofile/" => &mut conditions,
                "spring/profiles/active/" => settings.active.get_or_insert_default(),
                "spring/profiles/default/" => settings.default.get_or_insert_default(),
                "spring/profiles/include/" => &mut settings.include,
                form if form.starts_with("spring/profiles/group/") => {
                    let after_prefix = spring::segments(name).skip(GROUP_PREFIX_SEGMENTS);
                    let group: Vec<_> = after_prefix.map(|segment| segment.text).collect();
                    settings.groups.entry(group.join(".")).or_default()
                }
                form => match refusal(form) {
                    Some(why) if !text.is_empty() => return Err(why.to_owned()),
                    _ => continue,
                },
            };

            // A single property may list several names with commas. An element of a list is one name.
            let elements = text.split(|next| next == ',' && !is_element).map(str::trim);
            let names = elements.filter(|element| !element.is_empty());
            list.extend(names.take(CHOICES_MAX + 1).map(str::to_owned));
            if list.len() > CHOICES_MAX {
                return Err(format!("list has more than {CHOICES_MAX} profiles, remove some"));
            }
        }

        settings.conditions = parse_conditions(&conditions)?;
        conditions.sort();
        settings.on_profile = conditions.join(",");
        if settings.activates_profiles() && settings.is_conditional() {
            let why = "a document with on-profile cannot activate profiles; move spring.profiles.* to a document \
                       without it, and write an include as spring.profiles.group.PROFILE";
            return Err(why.to_owned());
        }
        Ok(settings)
    }

    fn activates_profiles(&self) -> bool {
        self.active.is_some() || self.default.is_some() || !self.include.is_empty() || !self.groups.is_empty()
    }

    pub fn is_conditional(&self) -> bool {
        !self.conditions.is_empty()
    }

    /// Returns whether the document applies to these profiles: it has no condition, or one that matches.
    pub fn applies(&self, active: &Profiles) -> bool {
        !self.is_conditional() || self.conditions.iter().any(|condition| condition.matches(active))
    }
}

/// Returns why the property with this uniform name is refused, if it is.
fn refusal(form: &str) -> Option<&'static str> {
    match form {
        "spring/profiles/" => Some(
            "spring.profiles is obsolete since Spring Boot 2.4, rename it to spring.config.activate.on-profile",
        ),
        "spring/config/import/" => {
            Some("spring.config.import would load nothing here, move it to the application's own file")
        }
        _ if form.starts_with("spring/config/activate/") => Some(
            "spring.config.activate supports only on-profile; use that instead, and name the profile in the reader",
        ),
        _ => None,
    }
}

fn parse_conditions(texts: &[String]) -> Result<Vec<Expression>, String> {
    if texts.iter().map(String::len).sum::<usize>() > CONDITION_BYTES_MAX {
        return Err(format!("on-profile exceeds {CONDITION_BYTES_MAX} bytes, use spring.profiles.group"));
    }
    texts.iter().map(|text| parse_condition(text)).collect()
}

fn parse_condition(text: &str) -> Result<Expression, String> {
    if has_placeholder(text) {
        return Err("on-profile has a placeholder, write the name of the profile".to_owned());
    }
    match Expression::parse(text) {
        Some((expression, "")) => Ok(expression),
        _ => {
            Err("on-profile is malformed; mix operators only with parentheses, as in (a & !b) | c".to_owned())
        }
    }
}

/// Returns a reader's active profiles: the `named` ones or else the documents' `active`, plus every `include`. If that
/// gives none, `default` applies. A group also activates its members. Later documents take precedence.
pub fn activate(named: &Profiles, documents: &[&Settings]) -> Result<Profiles, String> {
    // Without a conditional document, profiles select nothing. So even a placeholder in their names is no error.
    if !documents.iter().any(|document| document.is_conditional()) {
        return Ok(Profiles::new());
    }

    let latest = || documents.iter().rev();
    let mut pending = Vec::from_iter(named.iter().cloned());
    if pending.is_empty() {
        pending = latest().find_map(|document| document.active.clone()).unwrap_or_default();
    }
    pending.extend(latest().flat_map(|document| document.include.clone()));
    if pending.is_empty() {
        pending =
            latest().find_map(|document| document.default.clone()).unwrap_or_else(|| vec![DEFAULT.into()]);
    }

    let mut groups: BTreeMap<_, _> = documents.iter().flat_map(|document| &document.groups).collect();
    let mut active = Profiles::new();
    while let Some(name) = pending.pop() {
        if has_placeholder(&name) {
            let why = "placeholders in spring.profiles are not expanded; name the profiles in the reader, as with \
                       --profile, and remove placeholders from include and group";
            return Err(why.to_owned());
        }
        if let Some(members) = groups.remove(&name) {
            pending.extend_from_slice(members);
        }
        active.insert(name);
    }
    Ok(active)
}

/// Returns the sets of profiles that a publisher checks: none, each profile and group alone, and one for each condition
/// that those do not meet.
pub fn choices(documents: &[&Settings]) -> Result<BTreeSet<Profiles>, String> {
    let conditions = || documents.iter().flat_map(|document| &document.conditions);
    if conditions().next().is_none() {
        return Ok([Profiles::new()].into());
    }

    let groups = documents.iter().flat_map(|document| document.groups.keys().cloned());
    let names = conditions().flat_map(Expression::names).chain(groups);
    let mut choices: BTreeSet<Profiles> = names.map(|name| [name].into()).collect();
    for condition in conditions() {
        if choices.len() > CHOICES_MAX {
            return Err(format!("items have more than {CHOICES_MAX} profiles, use several namespaces"));
        }
        if !choices.iter().any(|profiles| condition.matches(profiles)) {
            choices.extend(condition.example()?);
        }
    }

    // The empty set stands for a reader that names no profile. `activate` rejects a placeholder in the profiles that
    // such a reader gets, so the set is left out in that case.
    let mut implicit =
        documents.iter().flat_map(|document| document.active.iter().chain(&document.default)).flatten();
    let readers_must_choose = implicit.any(|name| has_placeholder(name));
    if !readers_must_choose {
        choices.insert(Profiles::new());
    }
    Ok(choices)
}
