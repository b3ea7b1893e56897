package session

import (
	"cmp"
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"regexp"
	"strings"

	"github.com/blixard/blixard/cmd/blixard/daemon"
	"github.com/blixard/blixard/cmd/blixard/failure"
)

// Contexts is the directory with the logins of a user:
//
//	current          the name of the current context
//	NAME/login.json  see login
//	NAME/*.pem       the user's key and certificate
type Contexts string

// Login is what a context has besides its credentials.
type Login struct {
	User    string   `json:"user"`
	Cluster string   `json:"cluster"`
	Servers []string `json:"servers"`
	// Invitation is the hash of the token that the key has spent.
	Invitation string `json:"invitation"`
}

const (
	// LocalContext stands for the node of this machine.
	LocalContext = "local"
	CurrentFile  = "current"
	loginFile    = "login.json"
)

var ContextName = regexp.MustCompile(`^[A-Za-z0-9][A-Za-z0-9@._-]{0,99}$`)

// OpenContexts returns the user's store. The result is empty if the user has no home directory.
func OpenContexts() Contexts {
	config, err := os.UserConfigDir()
	if dir := os.Getenv("BLIXARD_CONTEXT_DIR"); dir != "" || err != nil {
		return Contexts(dir)
	}
	return Contexts(filepath.Join(config, "blixard", "contexts"))
}

func (c Contexts) Path(names ...string) string {
	return filepath.Join(cmp.Or(string(c), os.DevNull), filepath.Join(names...))
}

func (c Contexts) Current() string {
	name, _ := os.ReadFile(c.Path(CurrentFile))
	return cmp.Or(strings.TrimSpace(string(name)), LocalContext)
}

func (c Contexts) Use(name string) error {
	return daemon.WriteFile(c.Path(CurrentFile), []byte(name+"\n"), 0o600)
}

func (c Contexts) Read(name string) (l Login, err error) {
	b, err := os.ReadFile(c.Path(name, loginFile))
	if !ContextName.MatchString(name) || errors.Is(err, os.ErrNotExist) {
		return l, &failure.Failure{Code: failure.ExitNotFound, What: "no context is named " + name, Next: "'blixard context list' shows the existing ones"}
	}
	if err == nil {
		err = json.Unmarshal(b, &l)
	}
	return l, err
}

// FindByInvitation returns the name of the context that an invitation has created, or "".
func (c Contexts) FindByInvitation(hash string) string {
	entries, _ := os.ReadDir(c.Path()) // there is no directory before the first login
	for _, e := range entries {
		if l, err := c.Read(e.Name()); err == nil && l.Invitation == hash {
			return e.Name()
		}
	}
	return ""
}

// Add makes a directory with credentials the current context. add replaces only an earlier login of the same user.
func (c Contexts) Add(name, dir string, l Login) error {
	old, err := c.Read(name)
	_, missing := os.Stat(c.Path(name))
	if !ContextName.MatchString(name) || missing == nil && (err != nil || old.User != l.User || old.Cluster != l.Cluster) {
		return &failure.Failure{Code: failure.ExitConflict, What: fmt.Sprintf("the context can't be named %q", name), Why: "the name is in use or invalid", Next: "repeat the command with another --name"}
	}
	b, _ := json.MarshalIndent(l, "", "  ") // only strings
	if err := os.WriteFile(filepath.Join(dir, loginFile), append(b, '\n'), 0o600); err != nil {
		return err
	}
	if dir != c.Path(name) {
		if err := errors.Join(os.RemoveAll(c.Path(name)), os.Rename(dir, c.Path(name))); err != nil {
			return err
		}
	}
	return c.Use(name)
}
