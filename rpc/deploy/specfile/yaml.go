package specfile

import (
	"bytes"
	"errors"
	"fmt"
	"io"
	"iter"
	"regexp"
	"sort"

	"go.yaml.in/yaml/v3"
)

var parserPrefix = regexp.MustCompile(`^(?:yaml: )?(?:line \d+: )?`)

// Each value of YAML, except the first, needs one of the separators. The parser uses about 300 bytes for a value, and has
// no limit of its own, so they are counted before it runs. That includes those in strings and comments.
const (
	separators    = ",:-?[{"
	maxSeparators = 500_000
)

// CheckValueCount returns an [*Error] if a file may have so many values that it must not be parsed.
func CheckValueCount(file string, content []byte) error {
	count := 0
	for _, separator := range []byte(separators) {
		count += bytes.Count(content, []byte{separator})
	}
	if count <= maxSeparators {
		return nil
	}
	return &Error{
		Position: Position{File: file},
		Message:  fmt.Sprintf("the file has too many values: more than %d of the characters %s", maxSeparators, separators),
		Advice:   "divide the file, or move long lists and texts into mounted files",
	}
}

// SyntaxError returns the first mistake in the YAML syntax of a file as an [*Error], or nil.
func SyntaxError(file string, content []byte) error {
	message := parserMessage(content)
	if message == "" {
		return nil
	}
	return &Error{
		Position: Position{File: file, Line: lineOfMistake(content)},
		Message:  parserPrefix.ReplaceAllString(message, ""),
		Advice:   "check the YAML syntax, such as indentation, quotes and brackets",
	}
}

// lineOfMistake returns the line of a syntax error. The parser names a line near the start of the enclosing block, but
// the mistake is in the first line that causes the same message as the whole text.
func lineOfMistake(content []byte) int {
	// The parser treats a block in the first line differently, so an empty line precedes the text.
	content = bytes.TrimPrefix(content, []byte("\uFEFF"))
	content = append([]byte("\n"), content...)
	lines := bytes.SplitAfter(content, []byte("\n"))

	whole := parserMessage(content)
	return sort.Search(len(lines)-1, func(line int) bool {
		beginning := bytes.Join(lines[:line+1], nil)
		return parserMessage(beginning) == whole
	})
}

// parserMessage returns the error of the parser, or "" for valid YAML.
func parserMessage(content []byte) string {
	decoder := yaml.NewDecoder(bytes.NewReader(content))
	for {
		err := decoder.Decode(new(yaml.Node))
		if errors.Is(err, io.EOF) {
			return ""
		}
		if err != nil {
			return err.Error()
		}
	}
}

// parseDocuments returns the documents of a file that are not empty, without aliases and merge keys.
// Anchors stay valid in later documents, so the VMs of a file can share fields.
func parseDocuments(file string, content []byte) (docs []*yaml.Node, err error) {
	if err := CheckValueCount(file, content); err != nil {
		return nil, err
	}

	e := &expander{file: file, open: map[*yaml.Node]bool{}}
	decoder := yaml.NewDecoder(bytes.NewReader(content))
	for {
		var doc yaml.Node
		err := decoder.Decode(&doc)
		if errors.Is(err, io.EOF) {
			return docs, nil
		}
		if err != nil {
			return nil, SyntaxError(file, content)
		}
		if len(doc.Content) == 0 || isNull(doc.Content[0]) {
			continue
		}

		root, err := e.expand(doc.Content[0])
		if err != nil {
			return nil, err
		}
		docs = append(docs, root)
	}
}

func isNull(n *yaml.Node) bool { return n.ShortTag() == "!!null" }

// maxCopies limits the values that the aliases of a file copy. Without a limit, a few lines of nested
// aliases would fill the memory. A string counts once more for each bytesPerCopy bytes.
const (
	maxCopies    = 1_000_000
	bytesPerCopy = 64
)

// An expander replaces aliases (*common) and merge keys (<<: *common) with their values.
type expander struct {
	file   string
	open   map[*yaml.Node]bool // the ancestors of the current node
	depth  int                 // the number of aliases being expanded
	copies int
}

func (e *expander) expand(node *yaml.Node) (*yaml.Node, error) {
	if node.Kind == yaml.AliasNode {
		if e.open[node.Alias] {
			return nil, e.errorAt(node, fmt.Sprintf("*%s contains itself", node.Value), "remove the alias")
		}
		e.depth++
		defer func() { e.depth-- }()
		return e.expand(node.Alias)
	}

	if e.depth > 0 {
		e.copies += 1 + len(node.Value)/bytesPerCopy
		if e.copies > maxCopies {
			return nil, e.errorAt(node, fmt.Sprintf("aliases copy more than %d values", maxCopies), "use fewer aliases, or divide the file")
		}
	}
	if node.Style&yaml.TaggedStyle != 0 && node.ShortTag() != "!!str" {
		return nil, e.errorAt(node, fmt.Sprintf("the tag %.40s is not supported", node.ShortTag()), "remove the tag, or quote a string that begins with !")
	}

	if len(node.Content) == 0 {
		return node, nil
	}
	e.open[node] = true
	defer delete(e.open, node)

	expanded := *node
	expanded.Content = make([]*yaml.Node, len(node.Content))
	for i, child := range node.Content {
		var err error
		expanded.Content[i], err = e.expand(child)
		if err != nil {
			return nil, err
		}
	}
	if node.Kind == yaml.MappingNode {
		return &expanded, e.merge(&expanded)
	}
	return &expanded, nil
}

// merge replaces the merge key of a mapping with the fields that the mapping lacks.
func (e *expander) merge(mapping *yaml.Node) error {
	var own, sources []*yaml.Node
	var mergeKey *yaml.Node
	origin := map[string]*yaml.Node{} // the mapping that provides a key
	for key, value := range pairs(mapping) {
		switch {
		case key.ShortTag() != "!!merge":
			own = append(own, key, value)
			origin[key.Value] = mapping
		case mergeKey != nil:
			return e.errorAt(key, "<< occurs twice", "merge several mappings with <<: [*a, *b]")
		case value.Kind == yaml.SequenceNode:
			mergeKey = key
			sources = value.Content
		default:
			mergeKey = key
			sources = []*yaml.Node{value}
		}
	}

	for _, source := range sources {
		if source.Kind != yaml.MappingNode {
			return e.errorAt(mergeKey, "<< has a value that is not a mapping", "write <<: *NAME or <<: [*a, *b]")
		}
		for key, value := range pairs(source) {
			// The first mapping with a key provides it. The reader reports a key that one source has twice.
			if provider := origin[key.Value]; provider == nil || provider == source {
				own = append(own, key, value)
				origin[key.Value] = source
			}
		}
	}
	mapping.Content = own
	return nil
}

func (e *expander) errorAt(n *yaml.Node, message, advice string) error {
	return &Error{Position{File: e.file, Line: n.Line}, message, advice}
}

// pairs yields the keys and values of a mapping.
func pairs(n *yaml.Node) iter.Seq2[*yaml.Node, *yaml.Node] {
	return func(yield func(key, value *yaml.Node) bool) {
		for i := 0; i+1 < len(n.Content); i += 2 {
			if !yield(n.Content[i], n.Content[i+1]) {
				return
			}
		}
	}
}
