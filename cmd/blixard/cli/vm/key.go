package vm

import (
	"github.com/blixard/blixard/cmd/blixard/cli/output"
	"github.com/blixard/blixard/cmd/blixard/cli/session"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
)

type keyCmd struct {
	Name    string `arg:"" help:"Name of the VM. The VM need not exist yet." predictor:"vm"`
	Replace bool   `help:"Create a new key, which takes effect at the next start."`
}

func (*keyCmd) LocalNode() session.Demand { return session.Demand{Policy: session.StartAlways} }

func (c *keyCmd) Run(s *session.Session) error {
	r, err := s.API.Flake.EnsureHostKey(s.Context(), &blixardv1.EnsureHostKeyRequest{Name: c.Name})
	if err == nil && c.Replace {
		if err := s.Confirm("Replace the key of " + c.Name + "? The VM can't decrypt its present secrets with the new key."); err != nil {
			return err
		}
		r, err = s.API.Flake.EnsureHostKey(s.Context(), &blixardv1.EnsureHostKeyRequest{Name: c.Name, ReplacePublicKey: r.PublicKey})
	}
	if err != nil {
		return err
	}
	return s.Print(r, output.Table{Head: []string{"KIND", "PUBLIC KEY"}, Rows: [][]string{{"ssh", r.PublicKey}, {"age", r.AgeRecipient}},
		Names: []string{c.Name}})
}
