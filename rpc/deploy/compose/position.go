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

	"go.yaml.in/yaml/v3"

	"github.com/blixard/blixard/rpc/deploy/specfile"
)

// The merged model of compose-go has no lines. So a mistake is located by a search for its keys in all files.

type document struct {
	file string
	root *yaml.Node
}

// readDocuments returns the content of a compose file, and keeps its documents for locate.
func (r *reader) readDocuments(path string) ([]byte, error) {
	content, err := r.machine.ReadFile(path)
	r.malformed[r.Relative(path)] = specfile.SyntaxError(r.Relative(path), content)
	for d := yaml.NewDecoder(bytes.NewReader(content)); ; {
		var doc yaml.Node
		if d.Decode(&doc) != nil || len(doc.Content) == 0 { // compose-go reports wrong syntax
			return content, err
		}
		r.documents = append(r.documents, document{r.Relative(path), doc.Content[0]})
	}
}

// locate returns the position of the longest beginning of a path that a file has. In a list, a part of the path selects
// the first item that contains it.
func (r *reader) locate(path ...string) (at specfile.Position) {
	if len(r.documents) > 0 {
		at = specfile.Position{File: r.documents[0].file, Field: strings.Join(path, ".")}
	}
	best := 0
	wanted := slices.Clone(path)
	for range 10 { // the bases of a service
		base := ""
		for _, d := range slices.Backward(r.documents) {
			if depth, line, _ := descend(d.root, wanted); depth > best {
				best = depth
				at = specfile.Position{File: d.file, Line: line, Field: strings.Join(path, ".")}
				if _, _, parent := descend(d.root, wanted[:max(len(wanted)-1, 0)]); parent.Kind != yaml.MappingNode && len(path) > 1 {
					at.Field = strings.Join(path[:len(path)-1], ".")
				}
			}
			if len(wanted) > 2 {
				_, _, n := descend(d.root, []string{wanted[0], wanted[1], "extends", "service"})
				base = cmp.Or(base, n.Value)
			}
		}
		if base == "" {
			break
		}
		wanted[1] = base
	}
	return at
}

// descend follows a path as far as possible.
func descend(n *yaml.Node, path []string) (depth, line int, last *yaml.Node) {
	for _, part := range path {
		key, value := findChild(n, part, map[*yaml.Node]bool{})
		if key == nil {
			break
		}
		depth = depth + 1
		line = key.Line
		n = cmp.Or(value.Alias, value)
	}
	return depth, line, n
}

func findChild(n *yaml.Node, name string, seen map[*yaml.Node]bool) (key, value *yaml.Node) {
	seen[n] = true
	var merged []*yaml.Node
	for i, child := range n.Content {
		switch {
		case n.Kind == yaml.SequenceNode:
			if found := findText(child, name); found != nil {
				return found, child
			}
		case i%2 == 1:
		case child.Value == name:
			return child, n.Content[i+1]
		case child.Value == "<<":
			merged = append(slices.Clone(n.Content[i+1].Content), n.Content[i+1])
		}
	}
	for _, m := range merged {
		if key == nil && m.Alias != nil && !seen[m.Alias] {
			key, value = findChild(m.Alias, name, seen)
		}
	}
	return key, value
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
	text := err.Error()
	if _, isOwn := errors.AsType[*specfile.Error](err); isOwn || errors.Is(err, errReported) {
		if isOwn {
			r.errors.Add(at, err)
		}
		return
	}
	text = indexInError.ReplaceAllString(strings.TrimPrefix(text, "decoding failed due to the following error(s):\n\n"), "$1.$2")
	path := strings.FieldsFunc(pathInError.FindString(text), func(r rune) bool { return r == '.' })
	if m := keyInError.FindStringSubmatch(text); m != nil {
		path = append(path, m[1])
	} else if m := serviceInError.FindStringSubmatch(text); m != nil && len(path) == 0 {
		path = []string{"services", m[1]}
	}
	if m := syntaxInError.FindStringSubmatch(text); m != nil {
		if r.errors.Add(at, r.malformed[m[1]]) { // compose-go names the start of the enclosing block
			return
		}
		at.File = m[1]
		at.Line, _ = strconv.Atoi(m[2])
	} else if found := r.locate(path...); found.Line > 0 {
		at.File = found.File
		at.Line = found.Line
	} else if m := valueInError.FindStringSubmatch(text); m != nil {
		at = r.locateText("", m[1])
	}
	text = strings.NewReplacer("validating "+at.File+": ", "", "failed to parse "+at.File+": ", "", " false schema", ": unknown key").Replace(text)
	r.refuse(at, text, "")
}

func (r *reader) refuse(at specfile.Position, why, alternative string) {
	r.errors.Add(at, &specfile.Error{Message: why, Advice: alternative})
}

func (r *reader) noteNoEffect(at specfile.Position, why string) {
	r.Notes = append(r.Notes, fmt.Sprintf("%s has no effect: %s", at, why))
}
