package vm

import (
	"github.com/blixard/blixard/cmd/blixard/cli/cmdclient"
	"github.com/blixard/blixard/cmd/blixard/cli/output"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
)

type keyCmd struct {
	Name    string `arg:"" help:"Name of the VM. The VM need not exist yet." predictor:"vm"`
	Replace bool   `help:"Create a new key, which takes effect at the next start."`
}

func (*keyCmd) LocalNode() cmdclient.Demand { return cmdclient.Demand{Policy: cmdclient.StartAlways} }

func (c *keyCmd) Run(cli *cmdclient.Client) error {
	key, err := cli.API.Flake.EnsureHostKey(cli.Context(), &blixardv1.EnsureHostKeyRequest{Name: c.Name})
	if err != nil {
		return err
	}

	if c.Replace {
		question := "Replace the key of " + c.Name + "? The VM can't decrypt its present secrets with the new key."
		if err := cli.Confirm(question); err != nil {
			return err
		}
		key, err = cli.API.Flake.EnsureHostKey(cli.Context(), &blixardv1.EnsureHostKeyRequest{Name: c.Name, ReplacePublicKey: key.PublicKey})
		if err != nil {
			return err
		}
	}

	return cli.Print(key, output.Table{
		Head:  []string{"KIND", "PUBLIC KEY"},
		Rows:  [][]string{{"ssh", key.PublicKey}, {"age", key.AgeRecipient}},
		Names: []string{c.Name},
	})
}
