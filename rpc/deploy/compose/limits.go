package compose

import (
	"fmt"
	"regexp"
	"strconv"
	"strings"

	"github.com/compose-spec/compose-go/v2/template"
	"github.com/compose-spec/compose-go/v2/types"
	"go.yaml.in/yaml/v3"

	"github.com/blixard/blixard/rpc/deploy/specfile"
)

// A few lines can expand to gigabytes: by variables, aliases, extends, ranges of ports, and files that are read many
// times. compose-go expands all of that without a limit, so the reader measures each part before the library gets it.
// All parts of a project share one limit, because they multiply each other.
const (
	maxExpandedBytes = 32 << 20
	// These are added to the text of a key or a value, of a port in a range, and of a line in a file of variables.
	bytesPerValue = 128
	bytesPerPort  = 256
	bytesPerLine  = 32

	// maxKeys limits a mapping, because the YAML parser compares each pair of keys.
	maxKeys = 5000
	// maxNameBytes limits the name of the project, which the library repeats in the name of each resource.
	maxNameBytes = 4096
)

// An expansion measures what the files of a project become. Sizes above the limit are not exact.
type expansion struct {
	bytes int
	sizes map[place]int
}

// place is a node with what its size depends on. An alias may put the same node inside and outside of ports.
type place struct {
	node    *yaml.Node
	isPorts bool
}

// isExceeded reports whether add has returned its error.
func (e *expansion) isExceeded() bool { return e.bytes > maxExpandedBytes }

// add counts some bytes, and returns an error if the project exceeds the limit.
func (e *expansion) add(bytes int) error {
	e.bytes += bytes
	if !e.isExceeded() {
		return nil
	}
	return &specfile.Error{
		Message: fmt.Sprintf("the project expands to more than %d MiB", maxExpandedBytes>>20),
		Advice:  "look for variables, aliases, extends or ranges of ports that repeat a lot: see docs/spec/limits.md",
	}
}

// addDocument counts a document of a compose file, with the variables of env.
func (e *expansion) addDocument(doc document, env types.Mapping) error {
	if large := findLargeMapping(doc.root); large != nil {
		return &specfile.Error{
			Position: specfile.Position{File: doc.file, Line: large.Line},
			Message:  fmt.Sprintf("the mapping has more than %d keys", maxKeys),
			Advice:   "divide the project, or move the values into a mounted file",
		}
	}

	nameBytes := len(env[nameVariable])
	if depth, _, name := descend(doc.root, []string{"name"}); depth > 0 {
		nameBytes = max(nameBytes, textSize(name.Value, env))
	}
	if nameBytes > maxNameBytes {
		return &specfile.Error{Message: fmt.Sprintf("the name of the project has more than %d bytes", maxNameBytes), Advice: "use a shorter name"}
	}
	return e.add(e.sizeOf(place{node: doc.root}, env))
}

func findLargeMapping(node *yaml.Node) *yaml.Node {
	if node.Kind == yaml.MappingNode && len(node.Content) > 2*maxKeys {
		return node
	}
	for _, child := range node.Content {
		if large := findLargeMapping(child); large != nil {
			return large
		}
	}
	return nil
}

// sizeOf returns the size of a node after the expansion of its aliases, variables and ranges of ports.
func (e *expansion) sizeOf(p place, env types.Mapping) int {
	node := p.node
	switch node.Kind {
	case yaml.AliasNode:
		return e.sizeOf(place{node.Alias, p.isPorts}, env)
	case yaml.ScalarNode:
		if node.Anchor == "" { // only the others are measured again
			return scalarSize(p, env)
		}
	}
	if size, isKnown := e.sizes[p]; isKnown {
		return size
	}

	e.sizes[p] = 0 // ends a cycle of aliases, which the library reports
	size := scalarSize(p, env)
	for i, child := range node.Content {
		if size > maxExpandedBytes {
			break
		}
		isPorts := p.isPorts
		if node.Kind == yaml.MappingNode {
			isPorts = i%2 == 1 && node.Content[i-1].Value == "ports"
		}
		size += e.sizeOf(place{child, isPorts}, env)
	}
	e.sizes[p] = size
	return size
}

var portRange = regexp.MustCompile(`(\d{1,5})-(\d{1,5})(/\w+)?$`)

func scalarSize(p place, env types.Mapping) int {
	text := p.node.Value
	size := bytesPerValue + textSize(text, env) + len(env[text]) // a name without a value inherits its variable
	if !p.isPorts || size > maxExpandedBytes {
		return size
	}

	// The library reports the mistakes, and turns each port of the container into a mapping.
	text, _ = template.SubstituteWithOptions(text, env.Resolve, template.WithoutLogging)
	if match := portRange.FindStringSubmatch(text); match != nil {
		first, _ := strconv.Atoi(match[1])
		last, _ := strconv.Atoi(match[2])
		size += max(last-first, 0) * bytesPerPort
	}
	return size
}

var reference = regexp.MustCompile(`\$\{?(\w+)`)

// textSize returns at least the length of a text after its interpolation.
func textSize(text string, env types.Mapping) int {
	size := len(text) + rereadBytes(text)
	for size <= maxExpandedBytes {
		match := reference.FindStringSubmatchIndex(text)
		if match == nil {
			break
		}
		size += len(env[text[match[2]:match[3]]])
		text = text[match[1]:]
	}
	return size
}

// rereadBytes returns the work for expressions such as ${A:-b}. The library reads the rest of the line again for each.
func rereadBytes(text string) (bytes int) {
	for line := range strings.Lines(text) {
		bytes += max(strings.Count(line, "${")-1, 0) * len(line)
	}
	return bytes
}

// addExtends counts the copy of a service that another one extends, with all its bases. A name may be in several files,
// and then the largest service counts.
func (e *expansion) addExtends(name string, documents []document, env types.Mapping) error {
	isCounted := map[string]bool{name: true}
	for names := []string{name}; len(names) > 0; names = names[1:] {
		largest := 0
		for _, doc := range documents {
			depth, _, service := descend(doc.root, []string{"services", names[0]})
			if depth < 2 {
				continue
			}
			largest = max(largest, e.sizeOf(place{node: service}, env))

			// The value of extends is the name, or a mapping that has it.
			_, _, written := descend(service, []string{"extends", "service"})
			base, _ := template.SubstituteWithOptions(written.Value, env.Resolve, template.WithoutLogging)
			if base != "" && !isCounted[base] {
				isCounted[base] = true
				names = append(names, base)
			}
		}
		if err := e.add(largest); err != nil {
			return err
		}
	}
	return nil
}

// addVariableFile counts the text of a file of variables.
func (e *expansion) addVariableFile(text string) error {
	return e.add(len(text) + strings.Count(text, "\n")*bytesPerLine + rereadBytes(text))
}
