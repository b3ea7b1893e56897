package oci

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io/fs"
	"net/http"
	"os"
	"path/filepath"
	"strings"

	"github.com/docker/cli/cli/config"
	"github.com/docker/cli/cli/config/credentials"
	"github.com/docker/cli/cli/config/types"
	"github.com/google/go-containerregistry/pkg/authn"
	"github.com/google/go-containerregistry/pkg/name"
	"github.com/google/go-containerregistry/pkg/v1/remote/transport"
)

// ErrLoginRejected is returned if a registry does not accept a user name and a password.
var ErrLoginRejected = errors.New("the registry has rejected the user name or the password")

// Login is the login of this machine's user for one registry. It is stored where Docker stores its logins: in
// config.json, or with the credential helper that this file names. So the programs that build images use it, too.
type Login struct{ registry name.Registry }

// LoginFor returns the login for HOST or HOST:PORT, or for "" that for Docker Hub. As in Docker, the address may be a URL.
func LoginFor(address string) (Login, error) {
	registry, err := name.NewRegistry(credentials.ConvertToHostname(address))
	return Login{registry}, err
}

// Registry returns the name of the registry.
func (l Login) Registry() string { return l.registry.RegistryStr() }

// Store verifies a password with the registry, and then stores it.
func (l Login) Store(ctx context.Context, user, password string) error {
	if err := l.verify(ctx, &authn.Basic{Username: user, Password: password}); err != nil {
		err = explainRegistryError(err)
		if errors.Is(err, ErrNotFound) {
			return ErrLoginRejected
		}
		return err
	}

	store, err := l.openStore()
	if err != nil {
		return err
	}
	if err := store.Store(types.AuthConfig{ServerAddress: l.key(), Username: user, Password: password}); err != nil {
		return fmt.Errorf("store the login: %w", err)
	}
	return nil
}

// verify requests the root of the registry's API. A registry without tokens checks the password only then.
func (l Login) verify(ctx context.Context, auth authn.Authenticator) error {
	authorized, err := transport.NewWithContext(ctx, l.registry, auth, http.DefaultTransport, nil)
	if err != nil {
		return err
	}

	// The transport replaces the scheme with the one that the registry has answered.
	request, err := http.NewRequestWithContext(ctx, http.MethodGet, "https://"+l.Registry()+"/v2/", nil)
	if err != nil {
		return err
	}
	response, err := (&http.Client{Transport: authorized}).Do(request)
	if err != nil {
		return err
	}
	defer response.Body.Close()
	return transport.CheckError(response, http.StatusOK)
}

// Remove deletes the stored login, and reports whether it has existed.
func (l Login) Remove() (bool, error) {
	store, err := l.openStore()
	if err != nil {
		return false, err
	}
	stored, err := store.GetAll()
	if err != nil {
		return false, fmt.Errorf("read the stored logins: %w", err)
	}

	// Other programs may have stored the login under a URL.
	hasExisted := false
	for key := range stored {
		if other, err := LoginFor(key); err != nil || other.Registry() != l.Registry() {
			continue
		}
		if err := store.Erase(key); err != nil {
			return false, fmt.Errorf("remove the login: %w", err)
		}
		hasExisted = true
	}
	return hasExisted, nil
}

func (l Login) openStore() (credentials.Store, error) {
	file, err := config.Load(os.Getenv("DOCKER_CONFIG"))
	if err != nil {
		return nil, fmt.Errorf("read the stored logins: %w", err)
	}
	return file.GetCredentialsStore(l.key()), nil
}

// key returns the name under which Docker stores the login.
func (l Login) key() string {
	if l.Registry() == name.DefaultRegistry {
		return authn.DefaultAuthKey
	}
	return l.Registry()
}

// userLogins has the logins of Blixard, Docker and Podman. The default keychain alone ignores Podman's as soon as
// Docker's file exists, so a first 'blixard login' would hide them.
var userLogins = authn.NewMultiKeychain(authn.DefaultKeychain, podmanLogins{})

// podmanLogins is the keychain for the files of 'podman login'.
type podmanLogins struct{}

func (podmanLogins) Resolve(target authn.Resource) (authn.Authenticator, error) {
	for _, path := range podmanFiles() {
		content, err := os.ReadFile(path)
		if errors.Is(err, fs.ErrNotExist) {
			continue
		}
		if err != nil {
			return nil, err
		}
		file, err := config.LoadFromReader(bytes.NewReader(content))
		if err != nil {
			return nil, fmt.Errorf("read %s: %w", path, err)
		}

		// A login is for one repository, or for a whole registry. Podman calls Docker Hub docker.io.
		for _, key := range []string{target.String(), target.RegistryStr()} {
			key = strings.Replace(key, name.DefaultRegistry, "docker.io", 1)
			if login := file.AuthConfigs[key]; login.Username != "" {
				return &authn.Basic{Username: login.Username, Password: login.Password}, nil
			}
		}
	}
	return authn.Anonymous, nil
}

// podmanFiles returns the files in which Podman looks for logins, in its order.
func podmanFiles() []string {
	if path := os.Getenv("REGISTRY_AUTH_FILE"); path != "" {
		return []string{path}
	}

	var paths []string
	configDir, _ := os.UserConfigDir() // empty without a home directory
	for _, dir := range []string{os.Getenv("XDG_RUNTIME_DIR"), configDir} {
		if dir != "" {
			paths = append(paths, filepath.Join(dir, "containers", "auth.json"))
		}
	}
	return paths
}
