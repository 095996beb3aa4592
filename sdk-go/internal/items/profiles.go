package items

import (
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"
)

const (
	defaultProfile = "default"
	operators      = "()&|!"
	// conditionBytesMax bounds the conditions of one document, and so the recursion of their parser.
	conditionBytesMax = 512
	profilesMax       = 128
)

// The uniform names of Spring's properties.
const (
	activatePrefix = "spring/config/activate/"
	onProfileKey   = activatePrefix + "onprofile/"
	importKey      = "spring/config/import/"
	profilesPrefix = "spring/profiles/"
	activeKey      = profilesPrefix + "active/"
	defaultKey     = profilesPrefix + "default/"
	includeKey     = profilesPrefix + "include/"
	groupPrefix    = profilesPrefix + "group/"
)

type profileSet map[string]bool

// CheckProfiles fails if a condition could not refer to one of these names.
func CheckProfiles(names []string) error {
	for _, name := range names {
		if name == "" || strings.TrimSpace(name) != name || strings.ContainsAny(name, operators+",") {
			return fmt.Errorf("profile must be one name, without commas, operators or spaces around it profile=%q", name)
		}
	}
	return nil
}

// hasPlaceholder finds Spring's ${…} and Maven's @…@.
func hasPlaceholder(text string) bool {
	return strings.Contains(text, "${") || strings.HasPrefix(text, "@")
}

// mayBeSetting reports whether a key at the root of a document may concern profiles.
func mayBeSetting(key string) bool {
	first, _ := cutSegment(key)
	return lowerASCII(first.text) == "spring"
}

func isCondition(name string) bool {
	return mayBeSetting(name) && strings.HasPrefix(uniform(name), onProfileKey)
}

// settings are the properties of one document that concern profiles.
type settings struct {
	// The document applies if one of the conditions matches, or if there are none.
	conditions []condition
	// lists has profiles by the uniform name of their property, and groups by the name of their group.
	lists, groups map[string][]string
}

func (s settings) isConditional() bool {
	return len(s.conditions) > 0
}

func (s settings) applies(active profileSet) bool {
	return !s.isConditional() || anyOf(s.conditions)(active)
}

// readSettings fails for the settings that Spring refuses, and for those that would have no effect here.
func readSettings(tree *object) (settings, error) {
	var properties ordered[string]
	flatten("", tree, &properties)

	s := settings{lists: make(map[string][]string), groups: make(map[string][]string)}
	for name, text := range properties.all {
		if err := s.add(name, text); err != nil {
			return s, err
		}
	}

	var err error
	s.conditions, err = parseConditions(s.lists[onProfileKey])
	_, hasActive := s.lists[activeKey]
	_, hasDefault := s.lists[defaultKey]
	if s.isConditional() && (hasActive || hasDefault || len(s.lists[includeKey]) > 0 || len(s.groups) > 0) {
		return s, errors.New("a document with on-profile cannot activate profiles; move spring.profiles.* to a document " +
			"without it, and write an include as spring.profiles.group.PROFILE")
	}
	return s, err
}

func (s settings) add(name, text string) error {
	// A single property may list several names with commas. An element of a list is one name.
	elements := strings.SplitSeq(text, ",")
	var last segment
	eachSegment(name, func(next segment) { last = next })
	if _, isElement := last.index(); isElement {
		name = name[:strings.LastIndexByte(name, '[')]
		elements = slices.Values([]string{text})
	}

	lists := s.lists
	key := uniform(name)
	if strings.HasPrefix(key, groupPrefix) {
		lists = s.groups
		key = groupName(name)
	} else if !slices.Contains([]string{onProfileKey, activeKey, defaultKey, includeKey}, key) {
		return checkOtherSetting(key, text)
	}

	list := lists[key]
	for element := range elements {
		if profile := strings.TrimSpace(element); profile != "" {
			list = append(list, profile)
		}
		if len(list) > profilesMax {
			return fmt.Errorf("list has more than %d profiles, remove some", profilesMax)
		}
	}
	lists[key] = list
	return nil
}

func groupName(property string) string {
	var names []string
	eachSegment(property, func(next segment) { names = append(names, next.text) })
	return strings.Join(names[strings.Count(groupPrefix, "/"):], ".")
}

func checkOtherSetting(key, text string) error {
	switch {
	case text == "":
		return nil
	case key == profilesPrefix:
		return errors.New("spring.profiles is obsolete since Spring Boot 2.4, rename it to spring.config.activate.on-profile")
	case key == importKey:
		return errors.New("spring.config.import would load nothing here, move it to the application's own file")
	case strings.HasPrefix(key, activatePrefix):
		return errors.New("spring.config.activate supports only on-profile; use that instead, and name the profile in " +
			"the reader")
	}
	return nil
}

// activate returns a reader's active profiles: the named ones or else the documents' "active", plus every "include".
// If that gives none, "default" applies. A group also activates its members. Later documents take precedence.
func activate(named []string, documents []document) (profileSet, error) {
	// Without a conditional document, profiles select nothing. So even a placeholder in their names is no error.
	if !slices.ContainsFunc(documents, document.isConditional) {
		return nil, nil
	}

	latest := map[string][]string{defaultKey: {defaultProfile}}
	groups := make(map[string][]string)
	pending := slices.Clone(named)
	for _, document := range documents {
		maps.Copy(latest, document.lists)
		maps.Copy(groups, document.groups)
		pending = append(pending, document.lists[includeKey]...)
	}
	if len(named) == 0 {
		pending = append(pending, latest[activeKey]...)
	}
	if len(pending) == 0 {
		pending = append(pending, latest[defaultKey]...)
	}

	active := make(profileSet)
	for ; len(pending) > 0; pending = pending[1:] {
		name := pending[0]
		if hasPlaceholder(name) {
			return nil, errors.New("placeholders in spring.profiles are not expanded; name the profiles in the reader, " +
				"and remove placeholders from include and group")
		}
		if !active[name] {
			active[name] = true
			pending = append(pending, groups[name]...)
		}
	}
	return active, nil
}

// condition is an expression such as "(a & !b) | c".
type condition func(active profileSet) bool

func anyOf(operands []condition) condition {
	return func(active profileSet) bool {
		return slices.ContainsFunc(operands, func(matches condition) bool { return matches(active) })
	}
}

func allOf(operands []condition) condition {
	return func(active profileSet) bool {
		return !slices.ContainsFunc(operands, func(matches condition) bool { return !matches(active) })
	}
}

func parseConditions(texts []string) ([]condition, error) {
	if len(strings.Join(texts, "")) > conditionBytesMax {
		return nil, fmt.Errorf("on-profile exceeds %d bytes, use spring.profiles.group", conditionBytesMax)
	}

	var conditions []condition
	for _, text := range texts {
		if hasPlaceholder(text) {
			return nil, errors.New("on-profile has a placeholder, write the name of the profile")
		}
		parsed, rest, ok := cutExpression(text)
		if !ok || rest != "" {
			return nil, errors.New("on-profile is malformed; mix operators only with parentheses, as in (a & !b) | c")
		}
		conditions = append(conditions, parsed)
	}
	return conditions, nil
}

// cutExpression parses operands with one kind of operator between them.
func cutExpression(text string) (parsed condition, rest string, ok bool) {
	operand, rest, ok := cutOperand(text)
	operator := "|"
	combine := anyOf
	if strings.HasPrefix(rest, "&") {
		operator = "&"
		combine = allOf
	}

	operands := []condition{operand}
	for ok && strings.HasPrefix(rest, operator) {
		operand, rest, ok = cutOperand(rest[1:])
		operands = append(operands, operand)
	}
	return combine(operands), rest, ok
}

// cutOperand parses a name, a negation or an expression in parentheses.
func cutOperand(text string) (parsed condition, rest string, ok bool) {
	text = trimStart(text)
	if negated, isNegation := strings.CutPrefix(text, "!"); isNegation {
		// Spring extends a double negation to the operands after it.
		isDouble := strings.HasPrefix(trimStart(negated), "!")
		matches, rest, ok := cutOperand(negated)
		return func(active profileSet) bool { return !matches(active) }, rest, ok && !isDouble
	}
	if inner, isGroup := strings.CutPrefix(text, "("); isGroup {
		parsed, rest, ok := cutExpression(inner)
		rest, isClosed := strings.CutPrefix(rest, ")")
		return parsed, trimStart(rest), ok && isClosed
	}

	name, rest := splitBeforeAny(text, operators)
	name = strings.TrimSpace(name)
	return func(active profileSet) bool { return active[name] }, rest, name != ""
}
