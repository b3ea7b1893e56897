package vm

import (
	"archive/tar"
	"bytes"
	"context"
	"net/http/httptest"
	"os"
	"strings"
	"testing"

	"connectrpc.com/connect"

	"github.com/blixard/blixard/cmd/blixard/cli/cmdclient"
	"github.com/blixard/blixard/cmd/blixard/cli/output"
	"github.com/blixard/blixard/cmd/blixard/failure"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/proto/blixard/v1/blixardv1connect"
	"github.com/blixard/blixard/rpc/client"
)

// archiveServer answers each CopyFromVM with an archive of empty entries.
type archiveServer struct {
	blixardv1connect.UnimplementedGuestServiceHandler
	entries []tar.Header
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
	return stream.Send(&blixardv1.CopyFromVMResponse{Data: files.Bytes()})
}

func TestCopyThatLeavesSomethingOutIsPartial(t *testing.T) {
	for name, c := range map[string]struct {
		entry       tar.Header
		wantWarning string
	}{
		"a plain file":     {entry: tar.Header{Name: "dir/x", Mode: 0o755}},
		"a device":         {tar.Header{Name: "dir/x", Typeflag: tar.TypeChar}, `the device "dir/x"`},
		"a set-ID program": {tar.Header{Name: "dir/x", Mode: 0o4755}, `the set-ID bit of "dir/x"`},
		"a capability":     {tar.Header{Name: "dir/x", PAXRecords: map[string]string{"SCHILY.xattr.security.capability": "a"}}, `"security.capability" of "dir/x"`},
		"an unknown type":  {tar.Header{Name: "dir/x", Typeflag: 'Z'}, `the entry "dir/x"`},
	} {
		t.Run(name, func(t *testing.T) {
			entries := []tar.Header{{Name: "dir/", Typeflag: tar.TypeDir, Mode: 0o755}, c.entry, {Name: "dir/last"}}
			_, handler := blixardv1connect.NewGuestServiceHandler(archiveServer{entries: entries})
			server := httptest.NewServer(handler)
			defer server.Close()
			var stderr strings.Builder
			cli := &cmdclient.Client{Terminal: &output.Terminal{Err: &stderr}, Client: &client.Client{}}
			cli.API.Guest = blixardv1connect.NewGuestServiceClient(server.Client(), server.URL)

			dir := t.TempDir()
			err := new(CopyCmd).copyFromVM(t.Context(), cli, "web", "/dir", dir)
			isPartial := err != nil && failure.AsFailure(err).Code == failure.ExitPartial
			if isPartial != (c.wantWarning != "") || !strings.Contains(stderr.String(), c.wantWarning) {
				t.Errorf("got the error %v and the warnings %q", err, &stderr)
			}
			if _, err := os.Stat(dir + "/dir/last"); err != nil {
				t.Errorf("the other files were not copied: %v", err)
			}
		})
	}
}
