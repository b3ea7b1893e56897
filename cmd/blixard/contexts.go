package main

import (
	"bufio"
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"time"

	"github.com/blixard/blixard/cmd/blixard/daemon"
	"github.com/blixard/blixard/cmd/blixard/failure"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/rpc/client"
	"github.com/blixard/blixard/rpc/mtls"
)

// contextStore is the directory with the logins of a user:
//
//	current          the name of the current context
//	NAME/login.json  see login
//	NAME/*.pem       the user's key and certificate
type contextStore string

// login is what a context has besides its credentials.
type login struct {
	User    string   `json:"user"`
	Cluster string   `json:"cluster"`
	Servers []string `json:"servers"`
	// Invitation is the hash of the token that the key has spent.
	Invitation string `json:"invitation"`
}

const (
	// localContext stands for the node of this machine.
	localContext = "local"
	currentFile  = "current"
	loginFile    = "login.json"
)

var contextName = regexp.MustCompile(`^[A-Za-z0-9][A-Za-z0-9@._-]{0,99}$`)

// contexts returns the user's store. The result is empty if the user has no home directory.
func contexts() contextStore {
	config, err := os.UserConfigDir()
	if dir := os.Getenv("BLIXARD_CONTEXT_DIR"); dir != "" || err != nil {
		return contextStore(dir)
	}
	return contextStore(filepath.Join(config, "blixard", "contexts"))
}

func (c contextStore) path(names ...string) string {
	return filepath.Join(cmp.Or(string(c), os.DevNull), filepath.Join(names...))
}

func (c contextStore) current() string {
	name, _ := os.ReadFile(c.path(currentFile))
	return cmp.Or(strings.TrimSpace(string(name)), localContext)
}

func (c contextStore) use(name string) error {
	return daemon.WriteFile(c.path(currentFile), []byte(name+"\n"), 0o600)
}

func (c contextStore) read(name string) (l login, err error) {
	b, err := os.ReadFile(c.path(name, loginFile))
	if !contextName.MatchString(name) || errors.Is(err, os.ErrNotExist) {
		return l, &failure.Failure{Code: failure.ExitNotFound, What: "no context is named " + name, Next: "'blixard context list' shows the existing ones"}
	}
	if err == nil {
		err = json.Unmarshal(b, &l)
	}
	return l, err
}

// credentials returns what a command shows to servers, and the servers that belong to that.
func (g *Globals) credentials() (*mtls.TLS, []string, error) {
	if g.node != nil && len(g.Server) == 0 {
		return nil, nil, nil
	}
	tls, err := mtls.LoadTLS(g.TLSCert, g.TLSKey, g.TLSCA)
	if err != nil {
		return nil, nil, failure.Usagef("%v", err)
	}
	if tls != nil {
		return tls, nil, nil
	}
	if text := os.Getenv("BLIXARD_TOKEN"); text != "" && g.UseContext == "" {
		token, err := mtls.ParseToken(text)
		if err != nil {
			return nil, nil, failure.Usagef("BLIXARD_TOKEN: %v", err)
		}
		return token.TLS(), token.Addresses, nil
	}
	store := contexts()
	if g.UseContext = cmp.Or(g.UseContext, store.current()); g.UseContext == localContext {
		return nil, nil, nil
	}
	l, err := store.read(g.UseContext)
	if err != nil {
		return nil, nil, err
	}
	tls, err = mtls.Open(store.path(g.UseContext))
	return tls, l.Servers, err
}

// readToken returns the token in an argument, or in standard input for "-".
func (t *terminal) readToken(arg string) (*mtls.Token, error) {
	if arg == "-" {
		var err error
		if arg, err = bufio.NewReader(io.LimitReader(t.in, 1<<16)).ReadString('\n'); err != nil && err != io.EOF {
			return nil, err
		}
	}
	token, err := mtls.ParseToken(arg)
	if err != nil {
		return nil, &failure.Failure{Code: failure.ExitUsage, What: err.Error(), Next: "copy the whole line of the invitation"}
	}
	return token, nil
}

// LoginCmd spends the invitation of a user.
type LoginCmd struct {
	Token string `arg:"" help:"Token from 'blixard user invite', or - for standard input."`
	Name  string `help:"Name of the new context (default USER@CLUSTER)."`
}

func (c *LoginCmd) Run(g *Globals, t *terminal, ctx *runContext) error {
	token, err := t.readToken(c.Token)
	if err != nil {
		return err
	}
	store, servers := contexts(), token.Addresses
	if c.Name != "" && (!contextName.MatchString(c.Name) || c.Name == localContext || c.Name == currentFile) {
		return failure.Usagef("--name %q: use letters, digits and @._-, but not %s or %s", c.Name, localContext, currentFile)
	}
	if len(g.Server) > 0 && !strings.HasPrefix(g.Server[0], client.UnixScheme) {
		if servers, err = parseServers(g.Server); err != nil {
			return err
		}
	}
	earlier := store.findByInvitation(token.Hash())
	pending := store.path(cmp.Or(earlier, ".login-"+token.Hash()[:16])) // a repeated command must show the same key
	key, err := mtls.Open(pending)
	if err != nil {
		return err
	}
	limited, cancel := context.WithTimeout(ctx, g.timeoutOrDefault())
	defer cancel()
	remote := client.Dial(servers, key.WithToken(token))
	defer remote.Close()
	r, err := remote.API.Access.Login(limited, &blixardv1.LoginRequest{})
	if err != nil {
		return err
	}
	l := login{User: r.GetUser().GetName(), Cluster: r.ClusterId, Servers: servers, Invitation: token.Hash()}
	name := cmp.Or(c.Name, earlier, fmt.Sprintf("%s@%.8s", l.User, l.Cluster))
	if err := key.Install([]byte(r.Certificates)); err != nil {
		return err
	}
	if err := store.add(name, pending, l); err != nil {
		return err
	}
	return t.showOr(g, r.User, name, fmt.Sprintf("Logged in as %s, with the role %s. Commands now use the context %s.\n", oneLine(l.User), roleText(r.User.GetRole()), name))
}

// renewalTimeout limits how long a command waits for a new certificate.
const renewalTimeout = 2 * time.Second

// renewCertificate replaces the certificate of a context if that is due. Servers accept the key at
// any date, so a failure is left to the next command.
func (s *session) renewCertificate() {
	if s.tls.CA() == nil || !s.tls.NeedsRenewal(mtls.SubjectOf(s.tls.Certificate()), time.Now()) {
		return
	}
	ctx, cancel := context.WithTimeout(s.ctx, renewalTimeout)
	defer cancel()
	if r, err := s.API.Access.Login(ctx, &blixardv1.LoginRequest{}); err == nil {
		_ = s.tls.Install([]byte(r.Certificates))
	}
}

// findByInvitation returns the name of the context that an invitation has created, or "".
func (c contextStore) findByInvitation(hash string) string {
	entries, _ := os.ReadDir(c.path()) // there is no directory before the first login
	for _, e := range entries {
		if l, err := c.read(e.Name()); err == nil && l.Invitation == hash {
			return e.Name()
		}
	}
	return ""
}

// add makes a directory with credentials the current context. add replaces only an earlier login of the same user.
func (c contextStore) add(name, dir string, l login) error {
	old, err := c.read(name)
	if !contextName.MatchString(name) || fileExists(c.path(name)) && (err != nil || old.User != l.User || old.Cluster != l.Cluster) {
		return &failure.Failure{Code: failure.ExitConflict, What: fmt.Sprintf("the context can't be named %q", name), Why: "the name is in use or invalid", Next: "repeat the command with another --name"}
	}
	b, _ := json.MarshalIndent(l, "", "  ") // only strings
	if err := os.WriteFile(filepath.Join(dir, loginFile), append(b, '\n'), 0o600); err != nil {
		return err
	}
	if dir != c.path(name) {
		if err := errors.Join(os.RemoveAll(c.path(name)), os.Rename(dir, c.path(name))); err != nil {
			return err
		}
	}
	return c.use(name)
}

// ContextCmd manages the user's logins.
type ContextCmd struct {
	List   ContextListCmd   `cmd:"" aliases:"ls" help:"List contexts."`
	Use    ContextUseCmd    `cmd:"" help:"Choose the context for later commands."`
	Delete ContextDeleteCmd `cmd:"" aliases:"rm" help:"Delete a context and its key."`
}

type ContextListCmd struct{}

type ContextUseCmd struct {
	Name string `arg:"" help:"Name of the context, or local for the node of this machine."`
}

type ContextDeleteCmd struct {
	Name string `arg:"" help:"Name of the context."`
}

func (c *ContextListCmd) Run(g *Globals, t *terminal) error {
	if g.Output == "json" || g.Output == "yaml" {
		return failure.Usagef("--output %s is not available for contexts: use table or name", g.Output)
	}
	store := contexts()
	tab := table{head: []string{"NAME", "CURRENT", "USER", "SERVERS"}}
	row := func(name, user, servers string) {
		tab.names = append(tab.names, name)
		tab.rows = append(tab.rows, []string{name, map[bool]string{true: "yes", false: "no"}[name == store.current()], user, servers})
	}
	row(localContext, "-", "this machine")
	entries, _ := os.ReadDir(store.path()) // there is no directory before the first login
	for _, e := range entries {
		if l, err := store.read(e.Name()); err == nil {
			row(e.Name(), l.User, strings.Join(l.Servers, ","))
		}
	}
	return t.printResult(g, nil, func() table { return tab })
}

func (c *ContextUseCmd) Run() error {
	if _, err := contexts().read(c.Name); err != nil && c.Name != localContext {
		return err
	}
	return contexts().use(c.Name)
}

func (c *ContextDeleteCmd) Run(g *Globals, t *terminal) error {
	store := contexts()
	if _, err := store.read(c.Name); err != nil {
		return err
	}
	if err := t.confirm(g, fmt.Sprintf("Delete the context %s? Another login needs a new invitation.", c.Name)); err != nil {
		return err
	}
	if err := os.RemoveAll(store.path(c.Name)); err != nil || store.current() != c.Name {
		return err
	}
	return store.use(localContext)
}
