package items

import (
	"cmp"
	"errors"
	"net/url"
	"regexp"
	"strings"
	"unicode/utf8"
)

// implicitKeyMax bounds the characters of a key that does not begin with "? ".
const implicitKeyMax = 1024

var (
	versionDirective = regexp.MustCompile(`^[ \t]+1\.\d{1,9}([ \t]+(#.*)?)?$`)
	tagDirective     = regexp.MustCompile(`^[ \t]+(!|![\w-]*!)[ \t]+(\S+)([ \t]+(#.*)?)?$`)

	defaultTagPrefixes = map[string]string{"!!": coreTagPrefix}
)

// yamlParser builds the nodes of documents by recursive descent.
type yamlParser struct {
	yamlScanner
	anchors     map[string]*anchor
	tagPrefixes map[string]string
	// The number and the size of the nodes so far. The content of an anchor counts again for each alias.
	nodes, bytes int
	// quoteEnd is the offset behind the latest quoted scalar.
	quoteEnd int
}

// anchor has no node until that is complete.
type anchor struct {
	node *node
}

// site describes the surroundings of a node.
type site struct {
	// indent is the column of the innermost block collection, or -1.
	indent int
	level  int
	inFlow bool
	isKey  bool
	// inBlockMapping is set if a sequence may stand in the column of its parent.
	inBlockMapping bool
}

func (s site) forKey() site {
	s.isKey = true
	return s
}

// nodeProperties stand before the content of a node.
type nodeProperties struct {
	anchor *anchor
	tag    string
}

// startDocument moves to the root of the next document, and reports whether there is one.
func (p *yamlParser) startDocument() bool {
	for p.skipPrefix(); p.isAtMarker(documentEnd); p.skipPrefix() {
		p.at += len(documentEnd)
		if p.skipInLine(); !p.isAt(lineEnds) {
			p.fail("text follows the end of a document")
		}
	}

	p.anchors = make(map[string]*anchor)
	hasDirectives := p.directives()
	if p.isAtMarker(documentStart) {
		p.at += len(documentStart)
		return true
	}
	if hasDirectives {
		p.fail("directive needs a line --- after it")
	}
	return !p.isAt(endOfText)
}

// skipPrefix skips the comments and byte order marks before a document.
func (p *yamlParser) skipPrefix() {
	for p.skipToToken(0); p.column() == 0 && p.isAtByteOrderMark(); p.skipToToken(0) {
		p.at += len(byteOrderMark)
		p.lineStart = p.at
	}
}

func (p *yamlParser) directives() (found bool) {
	p.tagPrefixes = make(map[string]string)
	hasVersion := false
	for p.column() == 0 && p.accept("%") {
		name := p.takeUntil(whitespace)
		arguments := p.takeUntil(lineEnds)
		switch tag := tagDirective.FindStringSubmatch(arguments); {
		case name == "YAML" && !hasVersion && versionDirective.MatchString(arguments):
			hasVersion = true
		case name == "TAG" && tag != nil && p.tagPrefixes[tag[1]] == "":
			p.tagPrefixes[tag[1]] = tag[2]
		case name == "YAML", name == "TAG", name == "":
			p.fail("directive is invalid or repeated")
		}
		found = true
		p.skipPrefix()
	}
	return found
}

func (p *yamlParser) document() *node {
	root := p.blockNode(site{indent: -1}, false)
	if p.skipToToken(0); !p.isAtDocumentEnd() {
		p.fail("unexpected text after a value")
	}
	return root
}

// blockNode reads a node outside brackets. With isCompact, a collection may begin within the line, as in "- a: 1".
func (p *yamlParser) blockNode(at site, isCompact bool) *node {
	var properties nodeProperties
	for {
		p.skipToToken(at.indent + 1)
		isSequence := p.isAtIndicator("-")
		isInside := p.column() > at.indent || (p.column() == at.indent && at.inBlockMapping && isSequence)
		mayBeCollection := isCompact || p.isFirstInLine()

		switch start := p.at; {
		case !isInside || p.isAtDocumentEnd():
			return p.empty(at, properties)
		case mayBeCollection && isSequence:
			return p.finish(p.blockSequence(at), at, properties, start)
		case mayBeCollection && (p.isAtIndicator("?") || p.isAtImplicitKey(at)):
			return p.finish(p.blockMapping(at), at, properties, start)
		case p.isAt("|>"):
			return p.finish(&node{text: p.blockScalar(at.indent)}, at, properties, start)
		case !p.isAt("&!"):
			return p.content(at, properties)
		}
		p.property(&properties, at)
		isCompact = false
	}
}

// isAtImplicitKey looks ahead for a scalar or an alias with a colon in the same line.
func (p *yamlParser) isAtImplicitKey(at site) bool {
	ahead := p.yamlScanner
	for ahead.isAt("&!*") {
		if ahead.accept("!") && ahead.accept("<") {
			ahead.takeUntil(">" + whitespace)
		}
		ahead.takeUntil(flowIndicators + whitespace)
		ahead.takeWhile(yamlBlanks)
	}

	if ahead.isAt(`"'`) {
		ahead.quoted()
	} else if !ahead.endsWord(at.inFlow) && !ahead.isAt("[{|>#") {
		ahead.plain(at.indent, at.inFlow)
	}
	ahead.takeWhile(yamlBlanks)

	hasColon := ahead.isAtIndicator(":") || (at.inFlow && ahead.isAt(":"))
	return hasColon && ahead.lineStart == p.lineStart && utf8.RuneCountInString(p.text[p.at:ahead.at]) <= implicitKeyMax
}

// hasEntry moves to the next token, and reports whether it begins a line in this column.
func (p *yamlParser) hasEntry(column int) bool {
	p.skipToToken(column)
	if !p.isAtDocumentEnd() && (!p.isFirstInLine() || p.column() > column) {
		p.fail("unexpected text after a value")
	}
	return !p.isAtDocumentEnd() && p.column() == column
}

func (p *yamlParser) blockSequence(at site) *node {
	sequence := p.collection(sequenceNode, at)
	inner := site{indent: p.column(), level: at.level + 1}
	for p.isAtIndicator("-") {
		if hasTab := p.skipIndicator(); hasTab && p.isAtIndicator("-") {
			p.fail("tab cannot indent a list")
		}
		sequence.elements = append(sequence.elements, p.blockNode(inner, true))
		if !p.hasEntry(inner.indent) {
			break
		}
	}
	return sequence
}

func (p *yamlParser) blockMapping(at site) *node {
	mapping := p.collection(mappingNode, at)
	inner := site{indent: p.column(), level: at.level + 1, inBlockMapping: true}
	for hasEntry := true; hasEntry; hasEntry = p.hasEntry(inner.indent) {
		start := p.at
		p.failAt(start, mapping.addEntry(p.blockEntry(inner)))
	}
	return mapping
}

func (p *yamlParser) blockEntry(at site) (key, value *node) {
	if p.isAtIndicator("?") {
		p.skipIndicator()
		key = p.blockNode(at.forKey(), true)
		if !p.hasEntry(at.indent) || !p.isAtIndicator(":") {
			return key, p.empty(at, nodeProperties{})
		}
		hasTab := p.skipIndicator()
		return key, p.blockNode(at, !hasTab)
	}

	if !p.isAtImplicitKey(at) {
		p.fail("expected a key with a colon")
	}
	isKeyEmpty := p.isAtIndicator(":")
	key = p.flowNode(at.forKey())
	if p.takeWhile(yamlBlanks); !p.isAtIndicator(":") {
		p.fail("expected a colon after the key")
	}
	hasTab := p.skipIndicator()
	return key, p.blockNode(at, isKeyEmpty && !hasTab)
}

// flowNode reads a node within brackets, or an implicit key.
func (p *yamlParser) flowNode(at site) *node {
	var properties nodeProperties
	for p.skipToToken(at.indent); p.isAt("&!"); p.skipToToken(at.indent) {
		p.property(&properties, at)
	}
	if p.isAt(",]}") || p.isAtColon(at.inFlow) || p.isAtDocumentEnd() {
		return p.empty(at, properties)
	}
	return p.content(at, properties)
}

// content reads the kinds of node that may stand both within brackets and outside them.
func (p *yamlParser) content(at site, properties nodeProperties) *node {
	start := p.at
	var n *node
	switch {
	case properties == nodeProperties{} && p.accept("*"):
		n = p.alias(at)
		p.checkValue(n, at, start)
		return n
	case p.accept("["):
		n = p.flowCollection(sequenceNode, "]", at)
	case p.accept("{"):
		n = p.flowCollection(mappingNode, "}", at)
	case p.isAt(`"'`):
		n = &node{text: p.quoted()}
		p.quoteEnd = p.at
	default:
		n = &node{text: p.plain(at.indent, at.inFlow), isPlain: true}
	}
	return p.finish(n, at, properties, start)
}

func (p *yamlParser) flowCollection(kind nodeKind, closer string, at site) *node {
	collection := p.collection(kind, at)
	inner := site{indent: at.indent, level: at.level + 1, inFlow: true}
	for p.skipToToken(at.indent); !p.accept(closer); p.skipToToken(at.indent) {
		if p.isAt(",") || p.isAtDocumentEnd() {
			p.fail("expected a value or a closing bracket")
			break
		}

		if kind == mappingNode {
			p.flowEntry(collection, inner)
		} else {
			collection.elements = append(collection.elements, p.flowElement(inner))
		}
		if p.skipToToken(at.indent); !p.accept(",") && !p.isAt(closer) {
			p.fail("expected a comma or a closing bracket")
		}
	}
	return collection
}

// flowElement reads an element of a sequence in brackets. "[a: 1]" holds a mapping with one entry.
func (p *yamlParser) flowElement(at site) *node {
	if !p.isAtIndicator("?") && !p.isAtImplicitKey(at) {
		return p.flowNode(at)
	}
	pair := p.collection(mappingNode, at)
	at.level++
	p.flowEntry(pair, at)
	return pair
}

func (p *yamlParser) flowEntry(mapping *node, at site) {
	start := p.at
	column := p.column()
	isExplicit := p.isAtIndicator("?")
	if isExplicit {
		p.at++
	}
	key := p.flowNode(at.forKey())

	var value *node
	if p.isAtFlowValue(at) {
		if !isExplicit && start < p.lineStart && min(column, p.column()) <= at.indent {
			p.fail("key continues outside its block")
		}
		p.accept(":")
		value = p.flowNode(at)
	} else {
		value = p.empty(at, nodeProperties{})
	}
	p.failAt(start, mapping.addEntry(key, value))
}

// isAtFlowValue moves to the token after a key, and reports whether it is a colon. After a quote, it needs no space.
func (p *yamlParser) isAtFlowValue(at site) bool {
	followsQuote := p.at == p.quoteEnd
	p.skipToToken(at.indent)
	return (followsQuote && p.isAt(":")) || (p.isAtColon(true) && !isOneOf(p.peek(1), "[{"))
}

// property reads an anchor or a tag.
func (p *yamlParser) property(properties *nodeProperties, at site) {
	switch {
	case properties.anchor == nil && p.accept("&"):
		properties.anchor = new(anchor)
		p.anchors[p.anchorName()] = properties.anchor
	case properties.tag == "" && p.isAt("!"):
		properties.tag = p.tag()
		if properties.tag == "" || !(p.isAt(whitespace) || (at.inFlow && p.isAt(flowIndicators))) {
			p.fail("tag is malformed")
		}
	default:
		p.fail("value has two anchors or two tags")
	}
}

// tag returns the full name of a tag, or "" if that is malformed.
func (p *yamlParser) tag() string {
	var name string
	if p.peek(1) == '<' {
		p.at += len("!<")
		name = p.takeUntil(">" + whitespace)
		if !p.accept(">") {
			return ""
		}
	} else {
		written := p.takeUntil(flowIndicators + whitespace)
		handle := written[:strings.LastIndexByte(written, '!')+1]
		name = cmp.Or(p.tagPrefixes[handle], defaultTagPrefixes[handle], handle) + written[len(handle):]
	}

	unescaped, _ := url.PathUnescape(name)
	return unescaped
}

func (p *yamlParser) anchorName() string {
	name := p.takeUntil(flowIndicators + whitespace)
	if name == "" {
		p.fail("anchor or alias has no name")
	}
	return name
}

func (p *yamlParser) alias(at site) *node {
	anchor := p.anchors[p.anchorName()]
	if anchor == nil || anchor.node == nil {
		p.fail("alias has no anchor before it, or lies within its own anchor")
		return new(node)
	}
	p.count(anchor.node, at.level)
	return anchor.node
}

// collection counts a node before its content is read, which bounds the recursion.
func (p *yamlParser) collection(kind nodeKind, at site) *node {
	collection := &node{kind: kind}
	p.count(collection, at.level)
	return collection
}

func (p *yamlParser) empty(at site, properties nodeProperties) *node {
	n := &node{isPlain: true}
	if properties.tag == "" {
		// As a key, it has this name in the other SDKs.
		n.text = "~"
	}
	return p.finish(n, at, properties, p.at)
}

// finish applies the properties to a node that has been read from start on.
func (p *yamlParser) finish(n *node, at site, properties nodeProperties, start int) *node {
	if properties.tag != "" {
		p.failAt(start, n.applyTag(properties.tag))
	}
	if properties.anchor != nil {
		properties.anchor.node = n
	}

	if n.kind == scalarNode {
		p.count(n, at.level)
		p.checkValue(n, at, start)
		if !at.isKey {
			written := strings.TrimRight(p.text[start:p.at], whitespace)
			p.noteValue(start, start+len(written), n.text)
		}
	}
	return n
}

// checkValue rejects an invalid number, even if a merge overrides it. A key is only a name.
func (p *yamlParser) checkValue(n *node, at site, start int) {
	if n.isPlain && !at.isKey {
		_, err := coreValue(n.text)
		p.failAt(start, err)
	}
}

// count adds a node and its content to the size of the item.
func (p *yamlParser) count(n *node, level int) {
	p.nodes++
	p.bytes += len(n.text)
	if p.nodes > yamlNodesMax || p.bytes > TreeBytesMax || level > yamlLevelsMax {
		p.failAt(p.at, errors.New("document is too large or too deep with its aliases expanded, split it"))
		return
	}

	for _, element := range n.elements {
		p.count(element, level+1)
	}
	for _, entry := range n.entries.all {
		p.count(entry.key, level+1)
		p.count(entry.value, level+1)
	}
}
