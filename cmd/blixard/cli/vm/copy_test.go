package vm

import (
	"archive/tar"
	"bytes"
	"context"
	"net/http/httptest"
	"os"
	"strings"
	"syscall"
	"testing"

	"connectrpc.com/connect"

	"github.com/blixard/blixard/cmd/blixard/cli/cmdclient"
	"github.com/blixard/blixard/cmd/blixard/cli/output"
	"github.com/blixard/blixard/cmd/blixard/failure"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/proto/blixard/v1/blixardv1connect"
	"github.com/blixard/blixard/rpc/client"
)

// archiveServer answers each CopyFromVM with an archive of empty entries, and reports leftOut for each copy.
type archiveServer struct {
	blixardv1connect.UnimplementedGuestServiceHandler
	entries []tar.Header
	leftOut []string
}

// connect returns a client of the server, and its standard error.
func (s archiveServer) connect(t *testing.T) (*cmdclient.Client, *strings.Builder) {
	_, handler := blixardv1connect.NewGuestServiceHandler(s)
	server := httptest.NewServer(handler)
	t.Cleanup(server.Close)

	stderr := new(strings.Builder)
	cli := &cmdclient.Client{Terminal: &output.Terminal{Err: stderr}, Client: &client.Client{}}
	cli.API.Guest = blixardv1connect.NewGuestServiceClient(server.Client(), server.URL)
	return cli, stderr
}

func (s archiveServer) CopyToVM(_ context.Context, stream *connect.ClientStream[blixardv1.CopyToVMRequest]) (*blixardv1.CopyToVMResponse, error) {
	for stream.Receive() {
	}
	return &blixardv1.CopyToVMResponse{LeftOut: s.leftOut}, stream.Err()
}

func (s archiveServer) CopyFromVM(_ context.Context, _ *blixardv1.CopyFromVMRequest, stream *connect.ServerStream[blixardv1.CopyFromVMResponse]) error {
	var files bytes.Buffer
	w := tar.NewWriter(&files)
	for _, header := range s.entries {
		if err := w.WriteHeader(&header); err != nil {
			return err
		}
	}
	w.Close()
	if err := stream.Send(&blixardv1.CopyFromVMResponse{Data: files.Bytes()}); err != nil || s.leftOut == nil {
		return err
	}
	return stream.Send(&blixardv1.CopyFromVMResponse{LeftOut: s.leftOut})
}

func TestCopyThatLeavesSomethingOutIsPartial(t *testing.T) {
	for name, c := range map[string]struct {
		entry       tar.Header
		wantWarning string
		leftOut     []string
	}{
		"a plain file":     {entry: tar.Header{Name: "dir/x", Mode: 0o755}},
		"a device":         {entry: tar.Header{Name: "dir/x", Typeflag: tar.TypeChar}, wantWarning: `the device "dir/x"`},
		"a set-ID program": {entry: tar.Header{Name: "dir/x", Mode: 0o4755}, wantWarning: `the set-ID bit of "dir/x"`},
		"a capability":     {entry: tar.Header{Name: "dir/x", PAXRecords: map[string]string{"SCHILY.xattr.security.capability": "a"}}, wantWarning: `"security.capability" of "dir/x"`},
		"a socket":         {entry: tar.Header{Name: "dir/x"}, leftOut: []string{`the socket "dir/s"`}, wantWarning: `the socket "dir/s"`},
		"an unknown type":  {entry: tar.Header{Name: "dir/x", Typeflag: 'Z'}, wantWarning: `the entry "dir/x"`},
	} {
		t.Run(name, func(t *testing.T) {
			entries := []tar.Header{{Name: "dir/", Typeflag: tar.TypeDir, Mode: 0o755}, c.entry, {Name: "dir/last"}}
			cli, stderr := archiveServer{entries: entries, leftOut: c.leftOut}.connect(t)

			dir := t.TempDir()
			err := new(CopyCmd).copyFromVM(t.Context(), cli, "web", "/dir", dir)
			isPartial := err != nil && failure.AsFailure(err).Code == failure.ExitPartial
			if isPartial != (c.wantWarning != "") || !strings.Contains(stderr.String(), c.wantWarning) {
				t.Errorf("got the error %v and the warnings %q", err, stderr)
			}
			if _, err := os.Stat(dir + "/dir/last"); err != nil {
				t.Errorf("the other files were not copied: %v", err)
			}
		})
	}
}

func TestCopyIntoVMThatLeavesSomethingOutIsPartial(t *testing.T) {
	const attribute = `the attribute "user.note" of "dir/x"`
	for name, c := range map[string]struct {
		hasSocket   bool
		leftOut     []string
		wantWarning string
	}{
		"a complete copy, or an agent of 0.1.0": {},
		"a local socket":                        {hasSocket: true, wantWarning: `the socket "s"`},
		"an attribute that the guest drops":     {leftOut: []string{attribute}, wantWarning: attribute},
	} {
		t.Run(name, func(t *testing.T) {
			dir := t.TempDir()
			if c.hasSocket {
				if err := syscall.Mknod(dir+"/s", syscall.S_IFSOCK|0o600, 0); err != nil {
					t.Skip(err)
				}
			}

			cli, stderr := archiveServer{leftOut: c.leftOut}.connect(t)
			err := new(CopyCmd).copyToVM(t.Context(), cli, dir+"/.", "web", "/dir")
			if c.wantWarning == "" && err != nil {
				t.Fatal(err)
			}
			isPartial := err != nil && failure.AsFailure(err).Code == failure.ExitPartial
			if isPartial != (c.wantWarning != "") || !strings.Contains(stderr.String(), c.wantWarning) {
				t.Errorf("got the error %v and the warnings %q", err, stderr)
			}
		})
	}
}
