package deploy

import (
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/blixard/blixard/cmd/blixard/cli/cmdclient"
	webv1 "github.com/blixard/blixard/proto/blixard/web/v1"
	"github.com/blixard/blixard/rpc/rpctest"
)

func TestPastedTextReadsNothingLocal(t *testing.T) {
	n := &rpctest.Node{}
	dir := t.TempDir()
	rpctest.StartCluster(t, rpctest.NoTLS, n)
	d := WebDeployer{&cmdclient.Client{Client: rpctest.Dial(t, nil, n), Flags: &cmdclient.Flags{}}}
	t.Chdir(dir)
	t.Setenv("PRIVATE", "hunter2")
	for _, name := range []string{"private", ".env"} {
		if err := os.WriteFile(name, []byte("PRIVATE=hunter2\n"), 0o600); err != nil {
			t.Fatal(err)
		}
	}
	const (
		noFiles = "pasted text can't use local files"
		service = "services: {a: {image: a, "
	)
	for _, test := range []struct{ text, want string }{
		{"{name: a, boot: {kernel: FILE}}", noFiles},
		{"{name: a, boot: {kernel: private}}", "private does not exist"},
		{"{name: a, image: {reference: a, files: [{source: FILE, mount_point: /a}]}}", noFiles},
		{"{name: a, image: {reference: a, files: [{source: .., mount_point: /a}]}}", "no such file"},
		{"{name: a, image: a, shares: [{tag: a, source: FILE, mount_point: /a, user: '0'}]}", noFiles},
		{"{name: a, nixos: {modules: [{file: FILE}]}}", noFiles},
		{"{name: a, flake: {ref: .}}", "can't use local files"},
		{"{kind: secret, name: a, file: FILE}", noFiles},
		{"{kind: secret, name: a, environment: PRIVATE}", "not set"},
		{service + "env_file: FILE}}", noFiles},
		{service + "volumes: ['FILE:/a:ro']}}", noFiles},
		{service + "pull_policy: build, build: {dockerfile_inline: FROM a}}}", noFiles},
		{service + "extends: {file: FILE, service: a}}}", noFiles},
		{service + "secrets: [s]}}\nsecrets: {s: {environment: PRIVATE}}", "PRIVATE"},
		{service + "user: '${PRIVATE:?is unset}'}}", "is unset"},
	} {
		text := strings.ReplaceAll(test.text, "FILE", filepath.Join(dir, "private"))
		_, err := d.Plan(t.Context(), &webv1.Source{Text: text, Compose: strings.HasPrefix(text, service)})
		if got := fmt.Sprint(err); !strings.Contains(got, test.want) || strings.Contains(got, "hunter2") {
			t.Errorf("%s: %s, want %q", text, got, test.want)
		}
	}
}
