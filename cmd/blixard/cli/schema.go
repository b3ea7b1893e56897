package cli

import (
	"encoding/json"

	"github.com/blixard/blixard/cmd/blixard/cli/output"
	"github.com/blixard/blixard/rpc/deploy/specfile"
)

type schemaCmd struct{}

func (*schemaCmd) Run(t *output.Terminal) error {
	e := json.NewEncoder(t.Out)
	e.SetIndent("", "  ")
	e.SetEscapeHTML(false)
	return e.Encode(specfile.Schema())
}
