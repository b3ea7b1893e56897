package oci

import (
	"errors"
	"fmt"
	"net/http"
	"net/http/httptest"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/google/go-containerregistry/pkg/authn"
	"github.com/google/go-containerregistry/pkg/name"
)

func TestMirrorLocatesImagesOfItsRegistry(t *testing.T) {
	digest := "@sha256:" + strings.Repeat("a", 64)
	mirrors := Mirrors{"docker.io": "hub.example.org:5000", "ghcr.io": "cache.example.org/github"}
	for reference, want := range map[string]string{
		"nginx":               "hub.example.org:5000/library/nginx:latest",
		"docker.io/me/app:1":  "hub.example.org:5000/me/app:1",
		"nginx:1" + digest:    "hub.example.org:5000/library/nginx" + digest,
		"ghcr.io/me/app:1":    "cache.example.org/github/me/app:1",
		"quay.io/me/app:1":    "",
		"ghcr.io:5000/me/app": "",
	} {
		if got := mirrors.Locate(reference); got != want {
			t.Errorf("%s is at %q, want %q", reference, got, want)
		}
	}
	if err := mirrors.Validate(); err != nil {
		t.Error(err)
	}
}

func TestInvalidMirrorsAreRejected(t *testing.T) {
	for name, mirrors := range map[string]Mirrors{
		"a URL":                     {"docker.io": "https://mirror.example.org"},
		"a user of Docker Hub":      {"docker.io": "mirror"},
		"no mirror":                 {"docker.io": ""},
		"a slash at the end":        {"docker.io": "mirror.example.org/"},
		"a repository as the key":   {"ghcr.io/me": "mirror.example.org"},
		"two names of one registry": {"docker.io": "a.example.org", "index.docker.io": "b.example.org"},
	} {
		if mirrors.Validate() == nil {
			t.Errorf("%s is accepted", name)
		}
	}
}

// useEmptyHome hides the logins of the user who runs the test, and returns the new home directory.
func useEmptyHome(t *testing.T) string {
	home := t.TempDir()
	for _, variable := range []string{"HOME", "DOCKER_CONFIG", "XDG_CONFIG_HOME", "XDG_RUNTIME_DIR"} {
		t.Setenv(variable, home)
	}
	t.Setenv("REGISTRY_AUTH_FILE", "")
	return home
}

func TestLoginKeepsTheLoginsOfPodman(t *testing.T) {
	podman := filepath.Join(useEmptyHome(t), "auth.json")
	t.Setenv("REGISTRY_AUTH_FILE", podman)
	if err := os.WriteFile(podman, []byte(`{"auths":{"docker.io":{"auth":"YW5uOnNlY3JldA=="}}}`), 0o600); err != nil {
		t.Fatal(err)
	}

	s := httptest.NewServer(http.HandlerFunc(func(http.ResponseWriter, *http.Request) {}))
	defer s.Close()
	login, err := LoginFor(s.URL)
	if err := errors.Join(err, login.Store(t.Context(), "bob", "other")); err != nil {
		t.Fatal(err)
	}

	found, err := userLogins.Resolve(name.MustParseReference("ann/app").Context())
	if basic, ok := found.(*authn.Basic); !ok || basic.Username != "ann" {
		t.Errorf("the login for Docker Hub is %v: %v", found, err)
	}
}

func TestLogoutOfDockerHubKeepsOtherLogins(t *testing.T) {
	path := filepath.Join(useEmptyHome(t), "config.json")
	content := fmt.Appendf(nil, `{"auths":{%q:{"auth":"YTpi"},"ghcr.io":{"auth":"YTpi"}}}`, authn.DefaultAuthKey)
	if err := os.WriteFile(path, content, 0o600); err != nil {
		t.Fatal(err)
	}

	login, _ := LoginFor("")
	if hasExisted, err := login.Remove(); err != nil || !hasExisted {
		t.Errorf("the login has existed: %t, %v", hasExisted, err)
	}
	left, _ := os.ReadFile(path)
	if strings.Contains(string(left), "docker.io") || !strings.Contains(string(left), "ghcr.io") {
		t.Errorf("the file has %s", left)
	}
}
