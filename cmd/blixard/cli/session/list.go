package session

import (
	"strings"

	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/rpc/client"
)

// GetVM returns the VM with a name.
func (s *Session) GetVM(name string) (*blixardv1.VM, error) {
	return s.API.VM.GetVM(s.ctx, &blixardv1.GetVMRequest{Name: name})
}

// ListVMs returns all VMs that have the labels. With stale, this and the other lists come from the
// local state of a server.
func (s *Session) ListVMs(labels map[string]string, stale bool) (*blixardv1.ListVMsResponse, error) {
	return client.AllPages(func(token string) (*blixardv1.ListVMsResponse, error) {
		return s.API.VM.ListVMs(s.ctx, &blixardv1.ListVMsRequest{PageToken: token, Stale: stale, Labels: labels})
	})
}

// ListProject returns the VMs with the annotation of a project, or all VMs if its name is empty.
func (s *Session) ListProject(name string, stale bool) (*blixardv1.ListVMsResponse, error) {
	return client.AllPages(func(token string) (*blixardv1.ListVMsResponse, error) {
		return s.API.VM.ListVMs(s.ctx, &blixardv1.ListVMsRequest{PageToken: token, Stale: stale, Project: name})
	})
}

// ListGenerations returns the generations of a VM, newest first.
func (s *Session) ListGenerations(vm string) ([]*blixardv1.VMGeneration, error) {
	r, err := s.API.VM.ListVMGenerations(s.ctx, &blixardv1.ListVMGenerationsRequest{Name: vm})
	if err != nil {
		return nil, err
	}
	return r.Generations, nil
}

// ListImages returns all images.
func (s *Session) ListImages(stale bool) (*blixardv1.ListImagesResponse, error) {
	return client.AllPages(func(token string) (*blixardv1.ListImagesResponse, error) {
		return s.API.Image.ListImages(s.ctx, &blixardv1.ListImagesRequest{PageToken: token, Stale: stale})
	})
}

// ListNetworks returns all networks.
func (s *Session) ListNetworks(stale bool) (*blixardv1.ListNetworksResponse, error) {
	return client.AllPages(func(token string) (*blixardv1.ListNetworksResponse, error) {
		return s.API.Network.ListNetworks(s.ctx, &blixardv1.ListNetworksRequest{PageToken: token, Stale: stale})
	})
}

// ListNodes returns all nodes.
func (s *Session) ListNodes(stale bool) (*blixardv1.ListNodesResponse, error) {
	return client.AllPages(func(token string) (*blixardv1.ListNodesResponse, error) {
		return s.API.Node.ListNodes(s.ctx, &blixardv1.ListNodesRequest{PageToken: token, Stale: stale})
	})
}

// ListSnapshots returns the snapshots of a VM, or all if vm is empty.
func (s *Session) ListSnapshots(vm string, stale bool) (*blixardv1.ListSnapshotsResponse, error) {
	return client.AllPages(func(token string) (*blixardv1.ListSnapshotsResponse, error) {
		return s.API.Snapshot.ListSnapshots(s.ctx, &blixardv1.ListSnapshotsRequest{PageToken: token, Vm: vm, Stale: stale})
	})
}

// ListVolumes returns all volumes.
func (s *Session) ListVolumes(stale bool) (*blixardv1.ListVolumesResponse, error) {
	return client.AllPages(func(token string) (*blixardv1.ListVolumesResponse, error) {
		return s.API.Volume.ListVolumes(s.ctx, &blixardv1.ListVolumesRequest{PageToken: token, Stale: stale})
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
func (s *Session) GetImage(name string) (*blixardv1.Image, error) {
	return s.API.Image.GetImage(s.ctx, &blixardv1.GetImageRequest{Name: name})
}

// IsImageID reports whether a name can be the beginning of a digest.
func IsImageID(name string) bool {
	const shortestID = 12
	isHex := strings.Trim(name, "0123456789abcdef") == ""
	return isHex && len(name) >= shortestID
}
