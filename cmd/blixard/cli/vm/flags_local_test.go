package vm

import (
	"context"
	"strings"
	"testing"

	"connectrpc.com/connect"

	"github.com/blixard/blixard/cmd/blixard/cli/cmdclient"
	"github.com/blixard/blixard/cmd/blixard/cli/draft"
	"github.com/blixard/blixard/cmd/blixard/cli/output"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/proto/blixard/v1/blixardv1connect"
	"github.com/blixard/blixard/rpc/client"
)

// otherVolumes is a cluster that lacks the volume of this client.
type otherVolumes struct {
	blixardv1connect.VolumeServiceClient
	volumes []*blixardv1.Volume
}

func (otherVolumes) GetVolume(context.Context, *blixardv1.GetVolumeRequest) (*blixardv1.Volume, error) {
	return nil, connect.NewError(connect.CodeNotFound, nil)
}

func (c otherVolumes) ListVolumes(context.Context, *blixardv1.ListVolumesRequest) (*blixardv1.ListVolumesResponse, error) {
	return &blixardv1.ListVolumesResponse{Volumes: c.volumes}, nil
}

func TestNewVolumeOfLocalDirectoryNamesThatOfAnotherClient(t *testing.T) {
	mount := localMount{source: t.TempDir(), target: "/data", isDir: true}
	own := mount.volumeName()
	ofOtherClient := own[:len(own)-8] + "00000000" // the name ends with a hash of the host name
	ofOtherPath := localMount{source: "/other" + mount.source}.volumeName()
	cluster := otherVolumes{volumes: []*blixardv1.Volume{{Name: ofOtherClient}, {Name: ofOtherPath}}}
	var printed strings.Builder
	s := &cmdclient.Client{Client: &client.Client{API: client.API{Volume: cluster}}, Terminal: &output.Terminal{Err: &printed}}

	if err := mount.addVolume(s, draft.New("db"), "local-0", "it is remote"); err != nil {
		t.Fatal(err)
	}

	if text := printed.String(); !strings.Contains(text, "-v "+ofOtherClient+":/data") || strings.Contains(text, ofOtherPath) {
		t.Errorf("the command has printed:\n%s", text)
	}
}
