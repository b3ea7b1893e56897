package vm

import (
	"context"
	"strings"
	"testing"

	"github.com/blixard/blixard/cmd/blixard/cli/cmdclient"
	"github.com/blixard/blixard/cmd/blixard/cli/deploy/project"
	"github.com/blixard/blixard/cmd/blixard/cli/output"
	"github.com/blixard/blixard/cmd/blixard/failure"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/proto/blixard/v1/blixardv1connect"
	"github.com/blixard/blixard/rpc/client"
)

// otherVolumes is a cluster with some volumes.
type otherVolumes struct {
	blixardv1connect.VolumeServiceClient
	volumes []*blixardv1.Volume
}

func (c otherVolumes) ListVolumes(context.Context, *blixardv1.ListVolumesRequest) (*blixardv1.ListVolumesResponse, error) {
	return &blixardv1.ListVolumesResponse{Volumes: c.volumes}, nil
}

func TestVolumesWithVersionsOfALocalDirectoryAreReported(t *testing.T) {
	mount := localMount{source: t.TempDir(), target: "/data", isDir: true}
	own := mount.volumeName()
	ofOtherClient := own[:len(own)-8] + "00000000" // the name ends with a hash of the host name
	ofOtherPath := localMount{source: "/other" + mount.source}.volumeName()

	for name, c := range map[string]struct {
		volume           *blixardv1.Volume
		refusal, warning string
	}{
		"an earlier run": {volume: &blixardv1.Volume{Name: own}, refusal: "-v " + own + ":/data"},
		"another client": {volume: &blixardv1.Volume{Name: ofOtherClient}, warning: "-v " + ofOtherClient + ":/data"},
		"another path":   {volume: &blixardv1.Volume{Name: ofOtherPath}},
		"a deploy": {
			volume:  &blixardv1.Volume{Name: "shop_db", Annotations: project.DirectoryAnnotations(mount.source+"/db", "")},
			warning: "shop_db has its own version",
		},
	} {
		var printed strings.Builder
		cluster := otherVolumes{volumes: []*blixardv1.Volume{c.volume}}
		cli := &cmdclient.Client{Client: &client.Client{API: client.API{Volume: cluster}}, Terminal: &output.Terminal{Err: &printed}}

		var refusal string
		if err := mount.checkCopies(cli); err != nil {
			refusal = failure.AsFailure(err).Next
		}
		for _, text := range [][2]string{{refusal, c.refusal}, {printed.String(), c.warning}} {
			got := text[0]
			want := text[1]
			if !strings.Contains(got, want) || (got == "") != (want == "") {
				t.Errorf("%s: got %q, want %q", name, got, want)
			}
		}
	}
}
