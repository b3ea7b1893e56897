package cli

import (
	"fmt"
	"os"
	"path/filepath"
	"testing"

	"github.com/blixard/blixard/vmm/testtier"
)

// A search that follows each path of these dependencies would not end before the timeout of the tests.
func TestPlanOfManyServicesWithSharedDependencies(t *testing.T) {
	for _, count := range []int{60, 300} {
		t.Run(fmt.Sprint(count), func(t *testing.T) {
			if count > 60 {
				testtier.SkipUnlessSlow(t)
			}
			c := newMixedCopyCluster(t, count/15, 3)
			content := "name: shop\nx-blixard: {size: 64MiB}\nservices:\n  s0: {image: app, mem_limit: 64m, network_mode: none}\n  s1: {image: app, mem_limit: 64m, network_mode: none}\n"
			for i := 2; i < count; i++ {
				content += fmt.Sprintf("  s%d: {image: app, mem_limit: 64m, network_mode: none, depends_on: [s%d, s%d]}\n", i, i-1, i-2)
			}
			file := filepath.Join(t.TempDir(), "compose.yaml")
			if err := os.WriteFile(file, []byte(content), 0o644); err != nil {
				t.Fatal(err)
			}

			c.want("deploy --dry-run -f "+file, fmt.Sprintf(`\bs%d\b`, count-1))
		})
	}
}
