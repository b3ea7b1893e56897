// Package contexts stores the logins of a user. A context has the credentials for one cluster, and the
// addresses of its servers. Commands use the current context unless a flag names another.
package contexts

import (
	"cmp"
	"encoding/json"
	"errors"
	"fmt"
	"iter"
	"os"
	"path/filepath"
	"regexp"
	"strings"

	"github.com/blixard/blixard/cmd/blixard/failure"
	"github.com/blixard/blixard/rpc/mtls"
	"github.com/blixard/blixard/vmm/durable"
)

// Store is the directory with the logins of a user:
//
//	current          the name of the current context
//	NAME/login.json  see Login
//	NAME/*.pem       the user's key and certificate
//	.token-HASH      the servers of an API token, if they have changed since its creation
type Store string

// Login is what a context has besides its credentials.
type Login struct {
	User    string   `json:"user"`
	Cluster string   `json:"cluster"`
	Servers []string `json:"servers"`
	// Given are the addresses of 'login --server'. They stay among the servers, although no answer names them.
	Given []string `json:"given,omitempty"`
	// Invitation is the hash of the token that the key has spent.
	Invitation string `json:"invitation"`
	// Keys identify the servers without the CA, whose key an evicted server has. Only a login, or
	// a connection that was verified without the CA, changes them.
	Keys []mtls.Contact `json:"keys,omitempty"`
	// Evicting is the server whose eviction this context has begun, until it has the new CA.
	Evicting string `json:"evicting,omitempty"`
}

const (
	// Local stands for the node of this machine.
	Local       = "local"
	currentFile = "current"
	loginFile   = "login.json"
)

var validName = regexp.MustCompile(`^[A-Za-z0-9][A-Za-z0-9@._-]{0,99}$`)

// CheckName returns a usage error unless a user may give a context this name.
func CheckName(name string) error {
	if !validName.MatchString(name) || name == Local || name == currentFile {
		return failure.Usagef("--name %q: use letters, digits and @._-, but not %s or %s", name, Local, currentFile)
	}
	return nil
}

// Open returns the user's store. The result is empty if the user has no home directory.
func Open() Store {
	config, err := os.UserConfigDir()
	if dir := os.Getenv("BLIXARD_CONTEXT_DIR"); dir != "" || err != nil {
		return Store(dir)
	}
	return Store(filepath.Join(config, "blixard", "contexts"))
}

// Path returns a path inside the store. The credentials of a context are in Path(name).
func (s Store) Path(names ...string) string {
	return filepath.Join(cmp.Or(string(s), os.DevNull), filepath.Join(names...))
}

// Current returns the name of the current context.
func (s Store) Current() string {
	name, _ := os.ReadFile(s.Path(currentFile))
	return cmp.Or(strings.TrimSpace(string(name)), Local)
}

// Use makes a context the current one.
func (s Store) Use(name string) error {
	if err := durable.MkdirAll(s.Path(), 0o700); err != nil {
		return err
	}
	return durable.WriteFile(s.Path(currentFile), []byte(name+"\n"), 0o600)
}

// Read returns the login of a context.
func (s Store) Read(name string) (l Login, err error) {
	b, err := os.ReadFile(s.Path(name, loginFile))
	if !validName.MatchString(name) || errors.Is(err, os.ErrNotExist) {
		return l, &failure.Failure{Code: failure.ExitNotFound, What: "no context is named " + name, Next: "'blixard context list' shows the existing ones"}
	}
	if err != nil {
		return l, err
	}
	if err := json.Unmarshal(b, &l); err != nil {
		return l, &failure.Failure{Code: failure.ExitError, What: "the context " + name + " is damaged", Why: s.Path(name, loginFile) + ": " + err.Error(),
			Next: "delete " + s.Path(name) + ", and run 'blixard login' with a new invitation"}
	}
	return l, nil
}

// All returns the names and the logins of all contexts, sorted by name.
func (s Store) All() iter.Seq2[string, Login] {
	return func(yield func(string, Login) bool) {
		entries, _ := os.ReadDir(s.Path()) // there is no directory before the first login
		for _, e := range entries {
			if l, err := s.Read(e.Name()); err == nil && !yield(e.Name(), l) {
				return
			}
		}
	}
}

// FindByInvitation returns the name of the context that an invitation has created, or "".
func (s Store) FindByInvitation(hash string) string {
	for name, l := range s.All() {
		if l.Invitation == hash {
			return name
		}
	}
	return ""
}

// Add makes a directory with credentials the current context. Only an earlier login of the same
// user is replaced.
func (s Store) Add(name, dir string, l Login) error {
	old, err := s.Read(name)
	_, statErr := os.Stat(s.Path(name))
	if !validName.MatchString(name) || statErr == nil && (err != nil || old.User != l.User || old.Cluster != l.Cluster) {
		return &failure.Failure{
			Code: failure.ExitConflict,
			What: fmt.Sprintf("the context can't be named %q", name),
			Why:  "the name is in use or invalid",
			Next: "repeat the command with another --name",
		}
	}
	b, _ := json.MarshalIndent(l, "", "  ") // only strings
	if err := durable.WriteFile(filepath.Join(dir, loginFile), append(b, '\n'), 0o600); err != nil {
		return err
	}
	if dir != s.Path(name) {
		if err := errors.Join(os.RemoveAll(s.Path(name)), durable.Rename(dir, s.Path(name))); err != nil {
			return err
		}
	}
	return s.Use(name)
}

// Edit changes the login of a context.
func (s Store) Edit(name string, change func(*Login)) error {
	l, err := s.Read(name)
	if err != nil {
		return err
	}
	change(&l)
	b, _ := json.MarshalIndent(l, "", "  ") // only strings
	return durable.WriteFile(s.Path(name, loginFile), append(b, '\n'), 0o600)
}

// Delete deletes a context and its key. If that was the current context, Local takes its place.
func (s Store) Delete(name string) error {
	if err := os.RemoveAll(s.Path(name)); err != nil || s.Current() != name {
		return err
	}
	return s.Use(Local)
}
