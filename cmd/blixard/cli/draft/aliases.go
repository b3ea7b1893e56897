package draft

import (
	"go.yaml.in/yaml/v3"

	"github.com/blixard/blixard/cmd/blixard/failure"
)

// maxCopied limits what the aliases of a document copy. Without a limit, a few lines of
// nested aliases would fill the memory.
const maxCopied = 100_000

// aliases replaces the aliases (*common) and merge keys (<<: *common) of a YAML document
// by the values that they stand for.
type aliases struct {
	file   string
	open   map[*yaml.Node]bool // the ancestors of the current node
	depth  int                 // the number of aliases being expanded
	copied int
}

func (a *aliases) expandNode(n *yaml.Node) (*yaml.Node, error) {
	if n.Kind == yaml.AliasNode {
		if a.open[n.Alias] {
			return nil, a.errorAt(n, "*%s contains itself", n.Value)
		}
		a.depth++
		defer func() { a.depth-- }()
		return a.expandNode(n.Alias)
	}
	if a.depth > 0 {
		if a.copied++; a.copied > maxCopied {
			return nil, a.errorAt(n, "aliases copy more than %d values", maxCopied)
		}
	}
	if len(n.Content) == 0 {
		return n, nil
	}
	a.open[n] = true
	defer delete(a.open, n)
	whole := *n
	whole.Content = nil
	var merged *yaml.Node
	for i, c := range n.Content {
		if n.Kind == yaml.MappingNode && i%2 == 0 && c.ShortTag() == "!!merge" {
			if merged != nil {
				return nil, a.errorAt(c, "<< occurs twice; merge several mappings with <<: [*a, *b]")
			}
			merged = n.Content[i+1]
		}
		if n.Kind == yaml.MappingNode && n.Content[i-i%2].ShortTag() == "!!merge" {
			continue
		}
		e, err := a.expandNode(c)
		if err != nil {
			return nil, err
		}
		whole.Content = append(whole.Content, e)
	}
	if merged == nil {
		return &whole, nil
	}
	return &whole, a.mergeFields(&whole, merged)
}

// mergeFields copies the fields that into lacks from a mapping or a list of mappings.
func (a *aliases) mergeFields(into, from *yaml.Node) error {
	e, err := a.expandNode(from)
	if err != nil {
		return err
	}
	list := []*yaml.Node{e}
	if e.Kind == yaml.SequenceNode {
		list = e.Content
	}
	has := map[string]bool{}
	for i := 0; i < len(into.Content); i += 2 {
		has[into.Content[i].Value] = true
	}
	for _, m := range list {
		if m.Kind != yaml.MappingNode {
			return a.errorAt(from, "<<: want a mapping or a list of mappings")
		}
		for i := 0; i+1 < len(m.Content); i += 2 {
			if key := m.Content[i].Value; !has[key] {
				has[key] = true
				into.Content = append(into.Content, m.Content[i], m.Content[i+1])
			}
		}
	}
	return nil
}

func (a *aliases) errorAt(n *yaml.Node, format string, args ...any) error {
	return failure.Usagef("%s:%d: "+format, append([]any{a.file, n.Line}, args...)...)
}
