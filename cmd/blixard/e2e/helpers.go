package e2e

import (
	"context"
	"os"
	"testing"
	"time"

	"github.com/blixard/blixard/cmd/blixard/local"
	"github.com/blixard/blixard/vmm/durable"
)

func fileExists(path string) bool {
	_, err := os.Stat(path)
	return err == nil
}

func testContext(t testing.TB) context.Context {
	c, cancel := context.WithTimeout(context.Background(), stretch(time.Minute))
	t.Cleanup(cancel)
	return c
}

func orPanic[T any](v T, err error) T {
	if err != nil {
		panic(err)
	}
	return v
}

func putFile(t testing.TB, path, content string) {
	t.Helper()
	if err := durable.WriteFileWithParents(path, []byte(content), 0o755); err != nil {
		t.Fatal(err)
	}
}

func freeAddress(t testing.TB) string {
	t.Helper()
	address, err := local.FreeAddress()
	if err != nil {
		t.Fatal(err)
	}
	return address
}

func tailOf(s string, n int) string { return s[max(0, len(s)-n):] }
