package qemu

import (
	"strings"
	"testing"

	"github.com/blixard/blixard/vmm/driver/drivertest"
	"github.com/blixard/blixard/vmm/executor/migrate"
)

func TestMigrationRequiresMatchingShape(t *testing.T) {
	m := Machine{TSCKHz: 1_000_000}
	shape := m.shapeOf(drivertest.SampleBoot())
	for words, ok := range map[string]bool{
		shape: true,
		Machine{TSCKHz: 1_005_000}.shapeOf(drivertest.SampleBoot()): true,
		Machine{TSCKHz: 1_100_000}.shapeOf(drivertest.SampleBoot()): false,
		Machine{TSCKHz: 0}.shapeOf(drivertest.SampleBoot()):         false,
		Machine{KVM: true}.shapeOf(drivertest.SampleBoot()):         false,
		strings.Replace(shape, "smp=2", "smp=3", 1):                 false,
		shape + "\nmore": false,
		"":               false,
	} {
		if err := migrate.CompareShapes(migrate.ShapeWith("7.2", shape), migrate.ShapeWith("7.2", words)); (err == nil) != ok {
			t.Errorf("%q: %v", words, err)
		}
	}
	if err := migrate.CompareShapes(migrate.ShapeWith("7.2.1", shape), migrate.ShapeWith("7.2.2", shape)); err == nil {
		t.Error("another QEMU")
	}
}
