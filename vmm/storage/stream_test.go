package storage

import (
	"errors"
	"io"
	"os"
	"path/filepath"
	"testing"

	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
)

func TestFileThatShrinksIsNotSentWithZeros(t *testing.T) {
	file, err := os.Create(filepath.Join(t.TempDir(), "disk"))
	if err != nil {
		t.Fatal(err)
	}
	defer file.Close()
	size, err := file.WriteString("data")
	if err != nil {
		t.Fatal(err)
	}

	err = SendRaw(t.Context(), Sparse(file), int64(size), func(*logv1.VolumeData) error { return file.Truncate(0) })
	if !errors.Is(err, io.ErrUnexpectedEOF) {
		t.Errorf("the result is %v", err)
	}
}
