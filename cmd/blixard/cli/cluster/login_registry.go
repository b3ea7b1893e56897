package cluster

import (
	"context"
	"errors"
	"fmt"
	"io"
	"strings"

	"github.com/blixard/blixard/cmd/blixard/cli/cmdclient"
	"github.com/blixard/blixard/cmd/blixard/cli/output"
	"github.com/blixard/blixard/cmd/blixard/failure"
	"github.com/blixard/blixard/rpc/mtls"
	"github.com/blixard/blixard/vmm/oci"
)

// registryFlags are the flags of 'docker login'.
type registryFlags struct {
	Username      string `short:"u" placeholder:"USER" help:"Log in to a registry with this user name."`
	PasswordStdin bool   `xor:"password" help:"Read the password for the registry from standard input (default: ask for it)."`
	Password      string `short:"p" xor:"password" placeholder:"PASSWORD" help:"Password for the registry. Other users of this machine can see it."`
}

// maxPasswordBytes leaves room for the key files that some clouds use as passwords.
const maxPasswordBytes = 64 << 10

// logInToRegistry verifies and stores a login on this machine. It needs no cluster.
func (c *LoginCmd) logInToRegistry(ctx context.Context, g *cmdclient.Flags, t *output.Terminal) error {
	if c.Username == "" {
		return failure.Usagef("a password needs a user name: add -u USER")
	}
	if c.Name != "" || c.Target == "-" || mtls.HasToken(c.Target) {
		return failure.Usagef("-u is for a registry, and a token and --name are for a cluster: use one of them")
	}
	login, err := parseRegistry(t, c.Target)
	if err != nil {
		return err
	}
	password, err := c.readPassword(t)
	if err != nil {
		return err
	}
	if password == "" {
		return failure.Usagef("the password is empty")
	}

	ctx, cancel := context.WithTimeout(ctx, g.TimeLimit())
	defer cancel()
	if err := login.Store(ctx, c.Username, password); err != nil {
		return loginFailure(login, err)
	}
	return t.PrintText(nil, login.Registry(), "Login Succeeded\n") // scripts expect Docker's words
}

func (f registryFlags) readPassword(t *output.Terminal) (string, error) {
	switch {
	case f.Password != "":
		return f.Password, nil
	case f.PasswordStdin:
		password, err := io.ReadAll(io.LimitReader(t.In, maxPasswordBytes))
		if err != nil {
			return "", fmt.Errorf("read the password: %w", err)
		}
		return strings.TrimRight(string(password), "\r\n"), nil
	case t.IsInteractive():
		return t.AskSecret("Password: ")
	}
	return "", failure.Usagef("there is no terminal to ask for the password: add --password-stdin")
}

func loginFailure(login oci.Login, err error) error {
	f := &failure.Failure{Code: failure.ExitError, What: "cannot log in to " + login.Registry(), Why: output.OneLine(err.Error())}
	switch {
	case errors.Is(err, oci.ErrLoginRejected):
		f.Code = failure.ExitDenied
		f.Next = "check both; some registries require an access token as the password"
	case errors.Is(err, oci.ErrRateLimit), errors.Is(err, oci.ErrTemporary):
		f.Next = "try again later"
	}
	return f
}

// parseRegistry returns the login for the argument of a command, unless the output format can't show the result.
func parseRegistry(t *output.Terminal, address string) (oci.Login, error) {
	if t.Format.IsData() {
		return oci.Login{}, failure.Usagef("--output %s is not available for the logins of registries: use table or name", t.Format)
	}
	login, err := oci.LoginFor(address)
	if err != nil {
		return oci.Login{}, failure.Usagef("registry %q: want HOST or HOST:PORT, such as ghcr.io", address)
	}
	return login, nil
}

// LogoutCmd is 'blixard logout'.
type LogoutCmd struct {
	Registry string `arg:"" optional:"" help:"Registry, such as ghcr.io (default docker.io)."`
}

// Help returns the detailed help text.
func (c *LogoutCmd) Help() string {
	return "Blixard and Docker share their logins, so Docker is logged out too. 'blixard context delete' removes the login to a cluster."
}

func (c *LogoutCmd) Run(t *output.Terminal) error {
	login, err := parseRegistry(t, c.Registry)
	if err != nil {
		return err
	}
	hasExisted, err := login.Remove()
	if err != nil {
		return err
	}

	text := "Removed the login for " + login.Registry() + ".\n"
	if !hasExisted {
		text = "There is no login for " + login.Registry() + ". 'blixard context delete' removes the login to a cluster.\n"
	}
	return t.PrintText(nil, login.Registry(), text)
}
