package api_test

import (
	"context"
	"errors"
	"fmt"
	"io"
	"slices"
	"strings"
	"testing"

	"connectrpc.com/connect"

	"github.com/blixard/blixard/nixflake/nixstore"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/rpc/client"
	"github.com/blixard/blixard/rpc/rpctest"
)

// uploadScene is a client whose store has rpctest.StorePath with many dependencies, and a server with a host.
type uploadScene struct {
	t            *testing.T
	server, host *rpctest.Node
	closure      []string
	// exports has the paths of each export, and onExport, if set, runs in its place.
	exports  [][]string
	onExport func() error
}

// newUploadScene gives the host all dependencies except the first.
func newUploadScene(t *testing.T) *uploadScene {
	s := &uploadScene{t: t, server: &rpctest.Node{}, host: &rpctest.Node{HostOnly: true, Closures: rpctest.Closures{}}}
	for i := range 30_000 { // more than one request can have
		s.closure = append(s.closure, fmt.Sprintf("/nix/store/%032d-%0150d", i, i))
		if i > 0 {
			s.host.Closures[s.closure[i]] = func(context.Context, io.Writer) error { return nil }
		}
	}
	s.closure = append(s.closure, rpctest.StorePath)

	rpctest.StartCluster(t, rpctest.NewAuthority(t).NodeCert, s.server, s.host).BootHost(s.host.ID)
	return s
}

func (s *uploadScene) runNixStore(_ context.Context, args []string, stdin io.Reader, stdout io.Writer) error {
	input, _ := io.ReadAll(stdin)
	paths := strings.Fields(string(input))

	output := strings.Repeat("1000\n", len(paths))
	switch args[len(args)-2] {
	case "--requisites":
		output = strings.Join(s.closure, "\n")
	case "--export":
		s.exports = append(s.exports, paths)
		output = strings.Join(paths, "\n") + nixstore.EmptyExport
		if s.onExport != nil {
			return s.onExport()
		}
	}
	_, err := io.WriteString(stdout, output)
	return err
}

func (s *uploadScene) dial(name string, role blixardv1.Role) *client.Client {
	return rpctest.Dial(s.t, rpctest.LoginAs(s.t, s.server, name, role), s.server)
}

func (s *uploadScene) upload(c *client.Client, node string) (nixstore.Progress, error) {
	store := nixstore.Store{Run: s.runNixStore}
	return store.Upload(s.t.Context(), c.API.Flake, nixstore.Upload{StorePath: rpctest.StorePath, Node: node})
}

func TestUploadSendsOnlyMissingPaths(t *testing.T) {
	s := newUploadScene(t)
	got, err := s.upload(s.dial("ada", blixardv1.Role_ROLE_ADMIN), "")
	if err != nil || got.Node != s.host.Name || got.MissingPaths != 2 || got.MissingBytes != 2000 {
		t.Fatalf("%+v, %v", got, err)
	}

	var stored strings.Builder
	if err := s.host.Closures.ExportClosure(t.Context(), rpctest.StorePath, nil, &stored); err != nil {
		t.Fatal(err)
	}
	if want := s.closure[0] + "\n" + rpctest.StorePath + nixstore.EmptyExport; stored.String() != want {
		t.Errorf("the host has received %.400q", stored.String())
	}
}

func TestUploadBeginsAgainAfterGarbageCollection(t *testing.T) {
	s := newUploadScene(t)
	s.closure = s.closure[len(s.closure)-1:]
	s.host.Closures[rpctest.StorePath] = func(context.Context, io.Writer) error { return nil }

	store := nixstore.Store{Run: s.runNixStore}
	collect := func(nixstore.Progress) {
		if len(s.exports) == 0 {
			delete(s.host.Closures, rpctest.StorePath)
		}
	}
	flakes := s.dial("ada", blixardv1.Role_ROLE_ADMIN).API.Flake
	if _, err := store.Upload(t.Context(), flakes, nixstore.Upload{StorePath: rpctest.StorePath, Progress: collect}); err != nil {
		t.Fatal(err)
	}
	if want := [][]string{{}, {rpctest.StorePath}}; !slices.EqualFunc(s.exports, want, slices.Equal) {
		t.Errorf("the exports are %q", s.exports)
	}
}

func TestFailedUploadNamesItsCause(t *testing.T) {
	s := newUploadScene(t)
	admin := s.dial("ada", blixardv1.Role_ROLE_ADMIN)

	editor := s.dial("ed", blixardv1.Role_ROLE_EDITOR)
	if _, err := s.upload(editor, ""); connect.CodeOf(err) != connect.CodePermissionDenied {
		t.Errorf("the search of an editor: %v", err)
	}
	stream, err := editor.API.Flake.UploadClosure(t.Context())
	if err == nil {
		_ = stream.Send(&blixardv1.UploadClosureRequest{})
		_, err = stream.CloseAndReceive()
	}
	if connect.CodeOf(err) != connect.CodePermissionDenied {
		t.Errorf("the upload of an editor: %v", err)
	}

	if _, err := s.upload(admin, s.server.Name); err == nil || !strings.Contains(err.Error(), "is not a host that has Nix") {
		t.Errorf("a node without Nix: %v", err)
	}

	errDisk := errors.New("the client's disk has failed")
	s.onExport = func() error { return errDisk }
	if _, err := s.upload(admin, ""); !errors.Is(err, errDisk) {
		t.Errorf("a failed export: %v", err)
	}
}
