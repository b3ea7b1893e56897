package daemon

import (
	"context"
	"strings"

	hostv1 "github.com/blixard/blixard/proto/blixard/host/v1"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/vmm/storage/original"
)

func (l localHost) InspectImport(ctx context.Context, req *hostv1.InspectImportRequest, progress func(files, bytes uint64)) (*blixardv1.InspectImportResponse, error) {
	host, err := l.executor()
	if err != nil {
		return nil, err
	}

	survey, err := host.InspectImport(ctx, req, func(part original.Survey) { progress(uint64(part.Files), uint64(part.DataBytes)) })
	if err != nil {
		return nil, err
	}
	return &blixardv1.InspectImportResponse{
		Complete:           true,
		FileCount:          uint64(survey.Files),
		DataBytes:          uint64(survey.DataBytes),
		MinSizeBytes:       uint64(survey.MinSize()),
		SuggestedSizeBytes: uint64(survey.SuggestedSize()),
		InUse:              strings.ToValidUTF8(survey.InUse, "?"),
	}, nil
}
