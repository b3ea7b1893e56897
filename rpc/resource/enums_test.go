package resource

import (
	"strings"
	"testing"

	"google.golang.org/protobuf/reflect/protoreflect"

	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
)

// Enums of records are converted by their numbers.
func TestEnumsHaveSameNumbers(t *testing.T) {
	for _, test := range []struct {
		record, public protoreflect.Enum
		renamed        map[string]string
	}{
		{record: logv1.Phase(0), public: blixardv1.VMPhase(0)},
		{record: logv1.HealthState(0), public: blixardv1.HealthState(0)},
		{record: logv1.MigrationState(0), public: blixardv1.MigrationState(0)},
		{record: logv1.VolumeFormat(0), public: blixardv1.VolumeFormat(0)},
		{record: logv1.VolumePhase(0), public: blixardv1.VolumePhase(0)},
		{record: logv1.SnapshotState(0), public: blixardv1.SnapshotPhase(0)},
		{record: logv1.Kind(0), public: blixardv1.Kind(0)},
		{record: logv1.DrainStep(0), public: blixardv1.DrainStep(0)},
		{record: logv1.NetworkMode(0), public: blixardv1.NetworkMode(0)},
	} {
		values := test.record.Descriptor().Values()
		prefix := strings.TrimSuffix(string(values.Get(0).Name()), "UNSPECIFIED")
		publicValues := test.public.Descriptor().Values()
		publicPrefix := strings.TrimSuffix(string(publicValues.Get(0).Name()), "UNSPECIFIED")
		for i := range values.Len() {
			name := strings.TrimPrefix(string(values.Get(i).Name()), prefix)
			if other := test.renamed[name]; other != "" {
				name = other
			}
			if p := publicValues.ByNumber(values.Get(i).Number()); p == nil || string(p.Name()) != publicPrefix+name {
				t.Errorf("%s is %v in %s, want %s", values.Get(i).Name(), p, test.public.Descriptor().FullName(), publicPrefix+name)
			}
		}
	}
}
