package cmdclient

import (
	"strings"

	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/rpc/client"
)

// GetVM returns the VM with a name.
func (cli *Client) GetVM(name string) (*blixardv1.VM, error) {
	return cli.API.VM.GetVM(cli.ctx, &blixardv1.GetVMRequest{Name: name})
}

// ListVMs returns all VMs that have the labels. With stale, this and the other lists come from the
// local state of a server.
func (cli *Client) ListVMs(labels map[string]string, stale bool) (*blixardv1.ListVMsResponse, error) {
	return client.AllPages(func(token string) (*blixardv1.ListVMsResponse, error) {
		return cli.API.VM.ListVMs(cli.ctx, &blixardv1.ListVMsRequest{PageToken: token, Stale: stale, Labels: labels})
	})
}

// ListProject returns the VMs with the annotation of a project, or all VMs if its name is empty.
func (cli *Client) ListProject(name string, stale bool) (*blixardv1.ListVMsResponse, error) {
	return client.AllPages(func(token string) (*blixardv1.ListVMsResponse, error) {
		return cli.API.VM.ListVMs(cli.ctx, &blixardv1.ListVMsRequest{PageToken: token, Stale: stale, Project: name})
	})
}

// ListGenerations returns the generations of a VM, newest first.
func (cli *Client) ListGenerations(vm string) ([]*blixardv1.VMGeneration, error) {
	r, err := cli.API.VM.ListVMGenerations(cli.ctx, &blixardv1.ListVMGenerationsRequest{Name: vm})
	if err != nil {
		return nil, err
	}
	return r.Generations, nil
}

// ListImages returns all images.
func (cli *Client) ListImages(stale bool) (*blixardv1.ListImagesResponse, error) {
	return client.AllPages(func(token string) (*blixardv1.ListImagesResponse, error) {
		return cli.API.Image.ListImages(cli.ctx, &blixardv1.ListImagesRequest{PageToken: token, Stale: stale})
	})
}

// ListNetworks returns all networks.
func (cli *Client) ListNetworks(stale bool) (*blixardv1.ListNetworksResponse, error) {
	return client.AllPages(func(token string) (*blixardv1.ListNetworksResponse, error) {
		return cli.API.Network.ListNetworks(cli.ctx, &blixardv1.ListNetworksRequest{PageToken: token, Stale: stale})
	})
}

// ListNodes returns all nodes.
func (cli *Client) ListNodes(stale bool) (*blixardv1.ListNodesResponse, error) {
	return client.AllPages(func(token string) (*blixardv1.ListNodesResponse, error) {
		return cli.API.Node.ListNodes(cli.ctx, &blixardv1.ListNodesRequest{PageToken: token, Stale: stale})
	})
}

// ListSnapshots returns the snapshots of a VM, or all if vm is empty.
func (cli *Client) ListSnapshots(vm string, stale bool) (*blixardv1.ListSnapshotsResponse, error) {
	return client.AllPages(func(token string) (*blixardv1.ListSnapshotsResponse, error) {
		return cli.API.Snapshot.ListSnapshots(cli.ctx, &blixardv1.ListSnapshotsRequest{PageToken: token, Vm: vm, Stale: stale})
	})
}

// ListVolumes returns all volumes.
func (cli *Client) ListVolumes(stale bool) (*blixardv1.ListVolumesResponse, error) {
	return client.AllPages(func(token string) (*blixardv1.ListVolumesResponse, error) {
		return cli.API.Volume.ListVolumes(cli.ctx, &blixardv1.ListVolumesRequest{PageToken: token, Stale: stale})
	})
}

// Names returns the names of the resources that have one.
func Names[T interface{ GetName() string }](list []T) (names []string) {
	for _, item := range list {
		if item.GetName() != "" {
			names = append(names, item.GetName())
		}
	}
	return names
}

// GetImage returns the image with a name, a digest, or an id as 'blixard images' shows it.
func (cli *Client) GetImage(name string) (*blixardv1.Image, error) {
	return cli.API.Image.GetImage(cli.ctx, &blixardv1.GetImageRequest{Name: name})
}

// IsImageID reports whether a name can be the beginning of a digest.
func IsImageID(name string) bool {
	const shortestID = 12
	isHex := strings.Trim(name, "0123456789abcdef") == ""
	return isHex && len(name) >= shortestID
}
