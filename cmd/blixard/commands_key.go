package main

import (
	"github.com/blixard/blixard/cmd/blixard/local"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
)

type VMKeyCmd struct {
	Name    string `arg:"" help:"Name of the VM. The VM need not exist yet." predictor:"vm"`
	Replace bool   `help:"Create a new key, which takes effect at the next start."`
}

func (c *VMKeyCmd) startsLocal() local.StartPolicy { return local.StartAlways }

func (c *VMKeyCmd) Run(g *Globals, s *session) error {
	r, err := s.API.Flake.EnsureHostKey(s.ctx, &blixardv1.EnsureHostKeyRequest{Name: c.Name})
	if err == nil && c.Replace {
		if err := s.confirm(g, "Replace the key of "+c.Name+"? The VM can't decrypt its present secrets with the new key."); err != nil {
			return err
		}
		r, err = s.API.Flake.EnsureHostKey(s.ctx, &blixardv1.EnsureHostKeyRequest{Name: c.Name, ReplacePublicKey: r.PublicKey})
	}
	if err != nil {
		return err
	}
	return s.printResult(g, r, func() table {
		return table{head: []string{"KIND", "PUBLIC KEY"}, rows: [][]string{{"ssh", r.PublicKey}, {"age", r.AgeRecipient}}, names: []string{c.Name}}
	})
}
