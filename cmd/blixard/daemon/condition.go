package daemon

import (
	"context"

	"google.golang.org/protobuf/types/known/timestamppb"

	hostv1 "github.com/blixard/blixard/proto/blixard/host/v1"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
)

// ReadCondition implements hostapi.Conditions.
func (l localHost) ReadCondition(ctx context.Context, volumes []string) (*hostv1.ReadConditionResponse, error) {
	response := &hostv1.ReadConditionResponse{CertificateExpireTime: timestamppb.New(l.daemon.tls.Certificate().NotAfter)}
	if len(volumes) == 0 {
		return response, nil
	}
	host, err := l.executor()
	if err != nil {
		return nil, err
	}

	response.Volumes = map[string]*blixardv1.VolumeContent{}
	for _, uid := range volumes {
		if err := ctx.Err(); err != nil {
			return nil, err
		}
		systems, err := host.ReadFileSystems(uid)
		if err != nil {
			continue // the inventory reports a file that is missing or can't be read
		}

		content := &blixardv1.VolumeContent{}
		for _, system := range systems {
			content.FileSystems = append(content.FileSystems, &blixardv1.FileSystem{
				Partition:       uint32(system.Partition),
				UsedBytes:       system.UsedBytes,
				AvailableBytes:  system.AvailableBytes,
				UsedInodes:      system.UsedInodes,
				AvailableInodes: system.AvailableInodes,
				Damaged:         system.IsDamaged,
			})
		}
		response.Volumes[uid] = content
	}
	return response, nil
}
