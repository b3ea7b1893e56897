package eval

import "testing"

func TestPrivateInputsAreRecognised(t *testing.T) {
	for at, want := range map[location]string{
		{Type: "github", Owner: "NixOS", Repo: "nixpkgs"}:               "",
		{Type: "git", URL: "https://example.org/a"}:                     "",
		{Type: "github", Owner: "me", Repo: "keys"}:                     "github:me/keys, which Nix reads with your access token",
		{Type: "gitlab", Owner: "me", Repo: "keys"}:                     "",
		{Type: "path", Path: "./modules"}:                               "",
		{Type: "path", Path: "/home/me/keys"}:                           "path:/home/me/keys",
		{Type: "git", URL: "ssh://git@example.org/a"}:                   "git+ssh://git@example.org/a",
		{Type: "git", URL: "git@example.org:a"}:                         "git+git@example.org:a",
		{Type: "git", URL: "./submodule"}:                               "git+./submodule",
		{Type: "file", URL: "file:///etc/shadow"}:                       "file+file:///etc/shadow",
		{Type: "git", URL: "https://me:secret@example.org/a"}:           "git+https://xxxxx@example.org/a",
		{Type: "git", URL: "https://secret@example.org/a"}:              "git+https://xxxxx@example.org/a",
		{Type: "git", URL: "https://me:se%cret@example.org/a"}:          "git+https://xxxxx@example.org/a",
		{Type: "git", URL: "ssh://me:secret@example.org/a"}:             "git+ssh://me:xxxxx@example.org/a",
		{Type: "tarball", URL: "http://169.254.169.254/a?token=secret"}: "tarball+http://169.254.169.254/a",
		{Type: "git", URL: "https://git.lan/a"}:                         "git+https://git.lan/a",
		{Type: "gitlab", Owner: "a", Repo: "b", Host: "example.org"}:    "gitlab:a/b on example.org",
	} {
		if got := at.privateName([]string{"github.com/me", "git.sr.ht"}); got != want {
			t.Errorf("%+v: got %q, want %q", at, got, want)
		}
	}
}
