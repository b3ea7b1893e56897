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
//	.seal-key        see SealKey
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

	// SheetPrefix begins the names of recovery sheets, which a Store may have.
	SheetPrefix = "recovery-sheet"
)

var validName = regexp.MustCompile(`^[A-Za-z0-9][A-Za-z0-9@._-]{0,99}$`)

// CheckName returns a usage error unless a user may give a context this name.
func CheckName(name string) error {
	isReserved := name == Local || name == currentFile || strings.HasPrefix(name, SheetPrefix)
	if isReserved || !validName.MatchString(name) {
		return failure.Usagef("--name %q: use letters, digits and @._-, but not %s, %s or %s*", name, Local, currentFile, SheetPrefix)
	}
	return nil
}

// Open returns the user's store. The result is empty if the user has no home directory.
func Open() Store {
	if dir := os.Getenv("BLIXARD_CONTEXT_DIR"); dir != "" {
		return Store(dir)
	}

	config, err := os.UserConfigDir()
	if err != nil {
		return ""
	}
	return Store(filepath.Join(config, "blixard", "contexts"))
}

// Path returns a path inside the store. The credentials of a context are in Path(name).
func (s Store) Path(names ...string) string {
	root := string(s)
	if root == "" {
		root = os.DevNull // nothing below it can be read or created
	}
	return filepath.Join(root, filepath.Join(names...))
}

// Current returns the name of the current context.
func (s Store) Current() string {
	name, _ := os.ReadFile(s.Path(currentFile)) // there is no file before the first login
	return cmp.Or(strings.TrimSpace(string(name)), Local)
}

// Use makes a context the current one.
func (s Store) Use(name string) error {
	if err := durable.MkdirAll(s.Path(), 0o700); err != nil {
		return fmt.Errorf("create the directory of the contexts: %w", err)
	}
	if err := durable.WriteFile(s.Path(currentFile), []byte(name+"\n"), 0o600); err != nil {
		return fmt.Errorf("make %s the current context: %w", name, err)
	}
	return nil
}

// Read returns the login of a context.
func (s Store) Read(name string) (login Login, _ error) {
	path := s.Path(name, loginFile)
	content, err := os.ReadFile(path)
	if !validName.MatchString(name) || errors.Is(err, os.ErrNotExist) {
		return login, &failure.Failure{
			Code: failure.ExitNotFound,
			What: "no context is named " + name,
			Next: "'blixard context list' shows the existing ones",
		}
	}
	if err != nil {
		return login, fmt.Errorf("read the context %s: %w", name, err)
	}

	if err := json.Unmarshal(content, &login); err != nil {
		return login, &failure.Failure{
			Code: failure.ExitError,
			What: "the context " + name + " is damaged",
			Why:  path + ": " + err.Error(),
			Next: "delete " + s.Path(name) + ", and run 'blixard login' with a new invitation",
		}
	}
	return login, nil
}

// writeLogin stores a login in the directory of its credentials.
func writeLogin(dir string, login Login) error {
	content, _ := json.MarshalIndent(login, "", "  ") // strings can always be encoded
	return durable.WriteFile(filepath.Join(dir, loginFile), append(content, '\n'), 0o600)
}

// All returns the names and the logins of all contexts, sorted by name.
func (s Store) All() iter.Seq2[string, Login] {
	return func(yield func(string, Login) bool) {
		entries, _ := os.ReadDir(s.Path()) // there is no directory before the first login
		for _, entry := range entries {
			login, err := s.Read(entry.Name())
			if err != nil {
				continue // not each entry is a context
			}
			if !yield(entry.Name(), login) {
				return
			}
		}
	}
}

// FindByInvitation returns the name of the context that an invitation has created, or "".
func (s Store) FindByInvitation(hash string) string {
	for name, login := range s.All() {
		if login.Invitation == hash {
			return name
		}
	}
	return ""
}

// Add makes a directory with credentials the current context. Only an earlier login of the same
// user is replaced.
func (s Store) Add(name, dir string, login Login) error {
	if !validName.MatchString(name) || s.isTakenByOther(name, login) {
		return &failure.Failure{
			Code: failure.ExitConflict,
			What: fmt.Sprintf("the context can't be named %q", name),
			Why:  "the name is in use or invalid",
			Next: "repeat the command with another --name",
		}
	}

	if err := writeLogin(dir, login); err != nil {
		return fmt.Errorf("save the context %s: %w", name, err)
	}
	if target := s.Path(name); dir != target {
		removeErr := os.RemoveAll(target)
		renameErr := durable.Rename(dir, target)
		if err := errors.Join(removeErr, renameErr); err != nil {
			return fmt.Errorf("save the context %s: %w", name, err)
		}
	}
	return s.Use(name)
}

// isTakenByOther reports whether a name exists in the store, and is not a login of the same user in the same cluster.
func (s Store) isTakenByOther(name string, login Login) bool {
	if _, err := os.Stat(s.Path(name)); err != nil {
		return false
	}

	old, err := s.Read(name)
	if err != nil {
		return true
	}
	return old.User != login.User || old.Cluster != login.Cluster
}

// Edit changes the login of a context.
func (s Store) Edit(name string, change func(*Login)) error {
	login, err := s.Read(name)
	if err != nil {
		return err
	}

	change(&login)
	if err := writeLogin(s.Path(name), login); err != nil {
		return fmt.Errorf("save the context %s: %w", name, err)
	}
	return nil
}

// Delete deletes a context and its key. If that was the current context, Local takes its place.
func (s Store) Delete(name string) error {
	if err := os.RemoveAll(s.Path(name)); err != nil {
		return fmt.Errorf("delete the context %s: %w", name, err)
	}
	if s.Current() != name {
		return nil
	}
	return s.Use(Local)
}
