package compose

import (
	"bytes"
	"cmp"
	"errors"
	"fmt"
	"regexp"
	"slices"
	"strconv"
	"strings"

	"github.com/compose-spec/compose-go/v2/types"
	"go.yaml.in/yaml/v3"

	"github.com/blixard/blixard/rpc/deploy/specfile"
)

// The merged model of compose-go has no lines. So a mistake is located by a search for its keys in all files.

type document struct {
	file string
	root *yaml.Node
}

// readDocuments returns the content of a compose file, and keeps its documents for locate. The file may use the variables of env.
func (r *reader) readDocuments(path string, env types.Mapping) ([]byte, error) {
	file := r.Relative(path)
	content, err := r.machine.ReadFile(path)
	if err := specfile.CheckValueCount(file, content); err != nil {
		return nil, err
	}
	r.AddSource(path, content, slices.Contains(r.mainFiles, path))
	r.malformed[file] = specfile.SyntaxError(file, content)

	decoder := yaml.NewDecoder(bytes.NewReader(content))
	for {
		var doc yaml.Node
		if decoder.Decode(&doc) != nil || len(doc.Content) == 0 { // compose-go reports wrong syntax
			return content, err
		}
		r.documents = append(r.documents, document{file: file, root: doc.Content[0]})
		if err := r.expansion.addDocument(r.documents[len(r.documents)-1], env); err != nil {
			return nil, inFile(file, err)
		}
	}
}

// inFile returns an error, which may be nil, with a file as its position unless it has one.
func inFile(file string, err error) error {
	if mistake, ok := errors.AsType[*specfile.Error](err); ok {
		mistake.File = cmp.Or(mistake.File, file)
	}
	return err
}

// maxBases limits the chain of extends that locate follows, and so also ends cycles.
const maxBases = 10

// locate returns the position of the longest beginning of a path that a file has. In a list, a part of the path selects
// the first item that contains it.
func (r *reader) locate(path ...string) specfile.Position {
	at, _ := r.search(path)
	return at
}

// locateKey is locate for a path of keys. The position names the whole path, also for a key in the items of a list,
// so that a statement about ports.name is not one about ports.
func (r *reader) locateKey(path ...string) specfile.Position {
	at := r.locate(path...)
	at.Field = strings.Join(path, ".")
	return at
}

// search is locate, and also reports whether a file has the whole path.
func (r *reader) search(path []string) (at specfile.Position, isComplete bool) {
	if len(r.documents) > 0 {
		at = specfile.Position{File: r.documents[0].file, Field: strings.Join(path, ".")}
	}

	// The key of a service may also be in the service that it extends, or in the base of that one.
	bestDepth := 0
	wanted := slices.Clone(path)
	for range maxBases {
		for _, doc := range slices.Backward(r.documents) {
			depth, line, _ := descend(doc.root, wanted)
			if depth > bestDepth {
				bestDepth = depth
				at = specfile.Position{File: doc.file, Line: line, Field: shownField(doc, wanted, path)}
			}
		}

		base := r.baseOf(wanted)
		if base == "" {
			break
		}
		wanted[1] = base
	}
	return at, bestDepth == len(path)
}

// shownField returns the name of the field at a path, which a document has as wanted. A last part that only selects an
// item of a list is left out.
func shownField(doc document, wanted, path []string) string {
	last := len(path) - 1
	if last > 0 {
		if _, _, parent := descend(doc.root, wanted[:last]); parent.Kind != yaml.MappingNode {
			return strings.Join(path[:last], ".")
		}
	}
	return strings.Join(path, ".")
}

// baseOf returns the service that the service in a path such as services.NAME.KEY extends, or "".
func (r *reader) baseOf(path []string) string {
	if len(path) <= 2 {
		return ""
	}
	for _, doc := range slices.Backward(r.documents) {
		_, _, base := descend(doc.root, []string{path[0], path[1], "extends", "service"})
		if base.Value != "" {
			return base.Value
		}
	}
	return ""
}

// descend follows a path as far as possible, and returns how many parts it has found, and the line and the value of the last.
func descend(node *yaml.Node, path []string) (depth, line int, last *yaml.Node) {
	for _, part := range path {
		key, value := findChild(node, part, map[*yaml.Node]bool{})
		if key == nil {
			break
		}
		depth++
		line = key.Line
		node = cmp.Or(value.Alias, value)
	}
	return depth, line, node
}

// findChild returns the entry of a mapping with a name. In a list, it returns the first such entry of an item, or else
// the first item that contains the name. seen ends cycles of merge keys.
func findChild(node *yaml.Node, name string, seen map[*yaml.Node]bool) (key, value *yaml.Node) {
	seen[node] = true
	if node.Kind == yaml.SequenceNode {
		for _, item := range node.Content {
			if item.Kind != yaml.MappingNode {
				continue
			}
			if key, value := findChild(item, name, seen); key != nil {
				return key, value
			}
		}
		for _, item := range node.Content {
			if found := findText(item, name); found != nil {
				return found, item
			}
		}
		return nil, nil
	}

	// The content of a mapping alternates between keys and values. The value of << is an alias, or a list of them.
	var merged []*yaml.Node
	for i := 0; i < len(node.Content); i += 2 {
		key := node.Content[i]
		value := node.Content[i+1]
		if key.Value == name {
			return key, value
		}
		if key.Value == "<<" {
			merged = append(slices.Clone(value.Content), value)
		}
	}

	for _, source := range merged {
		if source.Alias == nil || seen[source.Alias] {
			continue
		}
		if key, value := findChild(source.Alias, name, seen); key != nil {
			return key, value
		}
	}
	return nil, nil
}

// findText returns the first scalar below a node that contains a text as whole words, or nil.
func findText(n *yaml.Node, text string) *yaml.Node {
	for _, end := range []string{":", "/:", "=", "/tcp", "/udp"} {
		if strings.Contains(n.Value+":", text+end) {
			return n
		}
	}
	for _, child := range n.Content {
		if found := findText(child, text); found != nil {
			return found
		}
	}
	return nil
}

// locateText returns a position of a text, in the file that was read last.
func (r *reader) locateText(field, text string) specfile.Position {
	for _, d := range slices.Backward(r.documents) {
		if n := findText(d.root, text); n != nil {
			return specfile.Position{File: d.file, Line: n.Line, Field: field}
		}
	}
	return r.locate(field)
}

var (
	pathInError    = regexp.MustCompile(`\b(?:services|volumes|networks|secrets|configs)\.[\w.-]*\w`)
	indexInError   = regexp.MustCompile(`('\w+)\[([\w.-]+)]`)
	valueInError   = regexp.MustCompile(`^invalid [\w ]+: (\S*[^\s:])`)
	keyInError     = regexp.MustCompile(`additional properties '([^']*)'`)
	serviceInError = regexp.MustCompile(`service "([^"]*)"`)
	syntaxInError  = regexp.MustCompile(`^failed to parse (.*?): .*?(?:line |L)(\d+)`)
)

// addLoadError adds an error of compose-go, at the keys that its message names.
func (r *reader) addLoadError(file string, err error) {
	at := specfile.Position{File: file}
	if _, isOwn := errors.AsType[*specfile.Error](err); isOwn {
		r.errors.Add(at, err)
		return
	}
	if errors.Is(err, errReported) {
		return
	}

	text := strings.TrimPrefix(err.Error(), "decoding failed due to the following error(s):\n\n")
	text = indexInError.ReplaceAllString(text, "$1.$2")

	if match := syntaxInError.FindStringSubmatch(text); match != nil {
		// Our own check has the better line, because compose-go names the start of the enclosing block.
		if r.errors.Add(at, r.malformed[match[1]]) {
			return
		}
		at.File = match[1]
		at.Line, _ = strconv.Atoi(match[2])
	} else if found := r.locate(pathIn(text)...); found.Line > 0 {
		at.File = found.File
		at.Line = found.Line
	} else if match := valueInError.FindStringSubmatch(text); match != nil {
		at = r.locateText("", match[1])
	}

	// The position already names the file.
	shorter := strings.NewReplacer(
		"validating "+at.File+": ", "",
		"failed to parse "+at.File+": ", "",
		" false schema", ": unknown key",
	)
	r.refuse(at, shorter.Replace(text), "")
}

// pathIn returns the keys that a message of compose-go names.
func pathIn(message string) []string {
	path := strings.FieldsFunc(pathInError.FindString(message), func(r rune) bool { return r == '.' })
	if match := keyInError.FindStringSubmatch(message); match != nil {
		return append(path, match[1])
	}
	if match := serviceInError.FindStringSubmatch(message); match != nil && len(path) == 0 {
		return []string{"services", match[1]}
	}
	return path
}

func (r *reader) refuse(at specfile.Position, why, alternative string) {
	r.errors.Add(at, &specfile.Error{Message: why, Advice: alternative})
}

func (r *reader) noteNoEffect(at specfile.Position, why string) {
	r.Notes = append(r.Notes, fmt.Sprintf("%s has no effect: %s", at, why))
}
