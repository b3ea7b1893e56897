package storage

import (
	"bytes"
	"fmt"
	"io"
	"os"
	"strings"

	"github.com/blixard/blixard/cmd/blixard/cli/cmdclient"
	"github.com/blixard/blixard/cmd/blixard/cli/docker"
	"github.com/blixard/blixard/cmd/blixard/cli/output"
	"github.com/blixard/blixard/cmd/blixard/failure"
	"github.com/blixard/blixard/core/vmspec"
	"github.com/blixard/blixard/proto/advice"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
)

// SecretCmd is 'blixard secret'.
type SecretCmd struct {
	Create secretCreateCmd `cmd:"" help:"Create a secret from a file or from standard input."`
	List   secretListCmd   `cmd:"" aliases:"ls" help:"List secrets and the VMs that use them. No command shows a value."`
	Delete secretDeleteCmd `cmd:"" aliases:"rm" help:"Delete secrets that no VM uses."`
}

type secretCreateCmd struct {
	Name    string   `arg:"" help:"Name of the secret."`
	File    string   `arg:"" optional:"" default:"-" help:"File with the value, or - for standard input (default -)."`
	Replace bool     `help:"Replace the value if the secret exists. VMs get the value at their next start."`
	Label   []string `short:"l" sep:"none" placeholder:"KEY[=VALUE]" help:"Label of the secret. Repeatable."`
	Project string   `placeholder:"NAME" help:"Project that the secret belongs to. Only admins can then use it."`
}

func (*secretCreateCmd) LocalNode() cmdclient.Demand {
	return cmdclient.Demand{Policy: cmdclient.StartAlways}
}

func (*secretCreateCmd) Help() string {
	return `On a terminal, the command asks for the value. Examples:

  blixard secret create db-password
  blixard secret create tls-key key.pem
  blixard run --secret tls-key --secret db-password,type=env,target=PGPASSWORD shop`
}

func (c *secretCreateCmd) Run(t *output.Terminal, open cmdclient.Opener) error {
	if strings.Contains(c.Name, "=") { // the server's error and its log would repeat the name
		return failure.Usagef("the value of a secret can't be an argument: use 'blixard secret create NAME FILE', or - for standard input")
	}

	value, err := c.readValue(t)
	if err != nil {
		return err
	}
	cli, err := open()
	if err != nil {
		return err
	}

	request := &blixardv1.CreateSecretRequest{Name: c.Name, Project: c.Project, Spec: &blixardv1.SecretSpec{Value: value}, Replace: c.Replace}
	request.Labels, request.Annotations = docker.ParseLabels(c.Label)
	return cli.RunChange(func(id string) error {
		request.RequestId = id
		secret, err := cli.API.Secret.CreateSecret(cli.Context(), request)
		if err != nil {
			return err
		}

		table := secretTable(secret)
		isOneLineWithNewline := bytes.IndexByte(value, '\n') == len(value)-1
		if isOneLineWithNewline {
			table.Notes = append(table.Notes, "The value ends with a newline, which VMs get, too. printf writes none.")
		}
		if vms := secret.GetStatus().GetVms(); len(vms) > 0 {
			table.Notes = append(table.Notes, "A running VM keeps the value of its start, until: blixard restart "+advice.Command(vms).String())
		}
		return cli.Print(secret, table)
	})
}

// readValue returns the value. An error does not repeat the path, which may be the value by mistake.
func (c *secretCreateCmd) readValue(t *output.Terminal) ([]byte, error) {
	in := t.In
	if c.File != "-" {
		f, err := os.Open(c.File)
		if err != nil {
			return nil, &failure.Failure{
				Code: failure.ExitUsage,
				What: "can't read the file with the value of " + c.Name,
				Why:  err.(*os.PathError).Err.Error(),
				Next: "name a file, or type the value at the prompt of 'blixard secret create " + c.Name + "'",
			}
		}
		defer f.Close()
		in = f
	}

	value, err := c.readFrom(t, in)
	if err != nil {
		return nil, fmt.Errorf("read the value of %s: %w", c.Name, err)
	}
	return value, nil
}

// readFrom asks for the value if in is a terminal, and otherwise reads all of in.
func (c *secretCreateCmd) readFrom(t *output.Terminal, in io.Reader) ([]byte, error) {
	if in == t.In && output.IsTerminal(in) {
		value, err := t.AskSecret("Value of " + c.Name + ": ")
		return []byte(value), err
	}

	// With one byte more than the limit, a value that is too long is rejected instead of being cut off.
	return io.ReadAll(io.LimitReader(in, vmspec.MaxSecretBytes+1))
}

func secretTable(list ...*blixardv1.Secret) output.Table {
	table := output.Table{Head: []string{"NAME", "USED BY", "UPDATED", "AGE"}}
	for _, secret := range list {
		status := secret.GetStatus()
		users := strings.Join(status.GetVms(), ",")
		table.AddRow(secret.GetName(), secret.GetName(), users, output.Age(status.GetUpdateTime()), output.Age(secret.GetCreateTime()))
	}
	return table
}

type secretListCmd struct {
	Label map[string]string `short:"l" mapsep:"none" placeholder:"KEY=VALUE" help:"Show only secrets with this label. Repeatable."`
	Stale bool              `help:"Accept an answer that may be out of date. Works without a quorum."`
}

func (c *secretListCmd) Run(cli *cmdclient.Client) error {
	all, err := cli.API.Secret.ListSecrets(cli.Context(), &blixardv1.ListSecretsRequest{Labels: c.Label, Stale: c.Stale})
	if err != nil {
		return err
	}
	return cli.Print(all, secretTable(all.GetSecrets()...))
}

type secretDeleteCmd struct {
	Names []string `arg:"" name:"name" help:"Names of secrets." predictor:"secret"`
}

func (c *secretDeleteCmd) Run(cli *cmdclient.Client) error {
	return cli.ChangeEach(c.Names, func(name string) error {
		return cli.RunChange(func(id string) error {
			secret, err := cli.API.Secret.DeleteSecret(cli.Context(), &blixardv1.DeleteSecretRequest{RequestId: id, Name: name})
			if err != nil {
				return err
			}
			if cli.Format.IsTable() {
				fmt.Fprintf(cli.Out, "Secret %s is deleted\n", name)
				return nil
			}
			return cli.Print(secret, secretTable(secret))
		})
	})
}
