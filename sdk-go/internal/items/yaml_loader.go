package items

import (
	"cmp"
	"errors"
	"fmt"
	"io"
	"regexp"
	"strings"
	"unicode/utf8"

	"go.yaml.in/yaml/v4"
	"go.yaml.in/yaml/v4/plugin/loaderlimits"
)

// The limits of an item, with its aliases expanded.
const (
	yamlNodesMax  = 100_000
	yamlLevelsMax = 64
)

const (
	quotedStyles = yaml.SingleQuotedStyle | yaml.DoubleQuotedStyle
	blockStyles  = yaml.LiteralStyle | yaml.FoldedStyle
)

var (
	versionDirective = regexp.MustCompile(`^((?:#.*\n|\n)*%YAML +)1\.2`)
	// nodeProperties matches the anchor and the tag before a value, with the comments after them.
	nodeProperties = regexp.MustCompile(`^(?:[&!]\S*\s+(?:#.*\s+)*)*`)
	// scalarOpening matches a quote, or the header and the indentation of a block.
	scalarOpening = regexp.MustCompile(`^(?:["']|[|>].*\n *)?`)
)

// yamlLoader converts the library's nodes to ours, so that Rust's rules decide about types, merges and limits.
type yamlLoader struct {
	*source
	library *yaml.Loader
	// anchors has only the nodes that are complete.
	anchors map[*yaml.Node]*node
	// The number and the size of the nodes so far. The content of an anchor counts again for each alias.
	nodes, bytes int
	// latest is the last node so far that has any text.
	latest *yaml.Node
	// The position that textAt has reached.
	line, column, offset int
}

func newYAMLLoader(src *source) (*yamlLoader, error) {
	if err := checkYAMLText(src); err != nil {
		return nil, err
	}

	// The library accepts only this version, which has no effect on its nodes.
	text := versionDirective.ReplaceAllString(src.text, "${1}1.1")
	limits := loaderlimits.New(loaderlimits.DepthValue(yamlLevelsMax + 1))
	library, err := yaml.NewLoader(strings.NewReader(text), yaml.WithPlugin(limits))
	return &yamlLoader{source: src, library: library, line: 1, column: 1}, err
}

// nextDocument returns the root of the next document, or io.EOF.
func (l *yamlLoader) nextDocument() (root *node, err error) {
	// The library panics on its internal errors, and some of those quote a value.
	defer func() {
		if recover() != nil {
			err = errors.New("YAML parser failed, simplify the item's syntax and report this bug")
		}
	}()

	var document yaml.Node
	err = l.library.Load(&document)
	if err == io.EOF {
		return nil, cmp.Or(checkYAMLEnd(l.source, l.latest), io.EOF)
	}
	if err != nil {
		return nil, withoutContent(err)
	}

	l.anchors = make(map[*yaml.Node]*node)
	return l.convert(document.Content[0], 0, false)
}

// withoutContent keeps only the position of the library's error, because its message may quote a secret.
func withoutContent(err error) error {
	invalid := errors.New("YAML is invalid, too deep or not supported in Go; " +
		"check the indentation and aliases, and put values with special characters in quotes")
	if cause, ok := errors.AsType[*yaml.LoadError](err); ok {
		return fmt.Errorf("%w line=%d column=%d", invalid, cause.Mark.Line, cause.Mark.Column)
	}
	return invalid
}

func errorAtNode(at *yaml.Node, err error) error {
	return fmt.Errorf("%w line=%d column=%d", err, at.Line, at.Column)
}

// convert visits the nodes in the order of the text.
func (l *yamlLoader) convert(from *yaml.Node, level int, isKey bool) (*node, error) {
	// A key without a value is followed by a node that isn't in the text.
	if from.Value != "" || from.Style != 0 {
		l.latest = from
	}
	if err := checkYAMLNode(from, level, isKey); err != nil {
		return nil, errorAtNode(from, err)
	}

	n, err := l.newNode(from, isKey)
	if err != nil {
		return nil, errorAtNode(from, err)
	}
	if !l.count(n, level) {
		return nil, errorAtNode(from, errors.New("document is too large or too deep with its aliases expanded, split it"))
	}

	// An invalid number is an error even if a merge overrides it. A key is only a name.
	if n.isPlain && !isKey {
		if _, err := coreValue(n.text); err != nil {
			return nil, errorAtNode(from, err)
		}
	}

	var key *node
	for index, child := range from.Content {
		isChildKey := n.kind == mappingNode && index%2 == 0
		converted, err := l.convert(child, level+1, isChildKey)
		switch {
		case err != nil:
			return nil, err
		case isChildKey:
			key = converted
		case n.kind == sequenceNode:
			n.elements = append(n.elements, converted)
		default:
			if err := n.addEntry(key, converted); err != nil {
				return nil, errorAtNode(from.Content[index-1], err)
			}
		}
	}

	if from.Anchor != "" {
		l.anchors[from] = n
	}
	return n, nil
}

// newNode returns a scalar, an empty collection or the target of an alias.
func (l *yamlLoader) newNode(from *yaml.Node, isKey bool) (*node, error) {
	n := &node{text: from.Value}
	switch from.Kind {
	case yaml.AliasNode:
		if target := l.anchors[from.Alias]; target != nil {
			return target, nil
		}
		return nil, errors.New("alias lies within its own anchor, move it out")
	case yaml.SequenceNode:
		n.kind = sequenceNode
	case yaml.MappingNode:
		n.kind = mappingNode
	default:
		n.isPlain = from.Style&(quotedStyles|blockStyles) == 0
	}

	if !isKey && isCiphertext(n.text) {
		if err := l.noteSecret(from); err != nil {
			return nil, err
		}
	}

	if from.Style&yaml.TaggedStyle != 0 || from.Tag == "!" {
		return n, n.applyTag(from.Tag)
	}
	return n, nil
}

// count adds a node and its content to the size of the item, and reports whether that is within the limits.
func (l *yamlLoader) count(n *node, level int) bool {
	l.nodes++
	l.bytes += len(n.text)
	if l.nodes > yamlNodesMax || l.bytes > TreeBytesMax || level > yamlLevelsMax {
		return false
	}

	for _, element := range n.elements {
		if !l.count(element, level+1) {
			return false
		}
	}
	for _, entry := range n.entries.all {
		if !l.count(entry.key, level+1) || !l.count(entry.value, level+1) {
			return false
		}
	}
	return true
}

// noteSecret records the bytes of a ciphertext. The library gives only the start of a value, so the ciphertext must be
// written there verbatim.
func (l *yamlLoader) noteSecret(from *yaml.Node) error {
	rest := l.textAt(from)
	rest = rest[len(nodeProperties.FindString(rest)):]

	opening := scalarOpening.FindString(rest)
	written := opening + strings.TrimRight(from.Value, " \t\n")
	if from.Style&quotedStyles != 0 {
		written = opening + from.Value + opening
	}
	if !strings.HasPrefix(rest, written) || strings.ContainsAny(from.Value, `'\`) {
		return errors.New("ciphertext of a secret can't be located, write it on one line and without escapes")
	}

	start := len(l.text) - len(rest)
	l.noteValue(start, start+len(written), from.Value)
	return nil
}

// textAt returns the text from the start of a node on. It only moves forward, so all calls together take linear time.
func (l *yamlLoader) textAt(at *yaml.Node) string {
	for l.offset < len(l.text) && (l.line < at.Line || (l.line == at.Line && l.column < at.Column)) {
		character, size := utf8.DecodeRuneInString(l.text[l.offset:])
		l.offset += size
		l.column++
		if character == '\n' {
			l.line++
			l.column = 1
		}
	}
	return l.text[l.offset:]
}
