package api

import (
	"context"

	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/rpc/apierr"
	"github.com/blixard/blixard/vmm/oci"
	"github.com/blixard/blixard/vmm/storage/ext4"
)

func (s volumeService) GetCheckerImage(ctx context.Context, _ *blixardv1.GetCheckerImageRequest) (*blixardv1.GetCheckerImageResponse, error) {
	files, err := ext4.CheckerFiles(ctx)
	if err != nil {
		name := s.store.Identity().Name
		return nil, apierr.FailedPrecondition("the server "+name+" can't provide e2fsck: "+err.Error(), "install the package e2fsprogs on "+name)
	}
	return &blixardv1.GetCheckerImageResponse{Archive: oci.ProgramArchive(files)}, nil
}
