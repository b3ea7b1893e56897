package qcow2

import (
	"fmt"
	"os"
)

const (
	refcountBytes     = 1 << refcountOrder / 8
	refcountsPerBlock = clusterSize / refcountBytes
	entriesPerCluster = clusterSize / entryBytes
	// copiedFlag marks an entry of an L1 or L2 table whose cluster has the refcount 1.
	copiedFlag = 1 << 63
)

// Writer fills a new image. Each table and each cluster of data is appended to the file when it is first needed.
type Writer struct {
	file     *os.File
	size     int64 // of the disk
	written  int64 // the position in the disk after the last write
	clusters int64 // of the file

	refcountBlock int64 // the offset of the newest one
	table, data   mapping
}

// mapping is the newest entry of a table. The offset is 0 before the first entry.
type mapping struct{ entryAt, offset int64 }

// NewWriter calls Create, and returns a Writer for that image. The image is valid after each successful write.
func NewWriter(f *os.File, size int64) (*Writer, error) {
	if err := Create(f, size); err != nil {
		return nil, err
	}
	return &Writer{file: f, size: size, clusters: usedClusters, refcountBlock: refcountBlockCluster * clusterSize}, nil
}

// WriteAt writes data at an offset of the disk. The offset must not be before the end of an earlier write.
func (w *Writer) WriteAt(data []byte, offset int64) (done int, _ error) {
	end := offset + int64(len(data))
	if offset < w.written || end > w.size {
		return 0, fmt.Errorf("%d bytes at %d of a qcow2 image are out of range or out of order", len(data), offset)
	}
	w.written = end

	for done < len(data) {
		at := offset + int64(done)
		cluster := at / clusterSize
		if err := w.ensureMapped(&w.table, l1Cluster*clusterSize+cluster/entriesPerCluster*entryBytes); err != nil {
			return done, err
		}
		if err := w.ensureMapped(&w.data, w.table.offset+cluster%entriesPerCluster*entryBytes); err != nil {
			return done, err
		}

		length := min(len(data)-done, int(clusterSize-at%clusterSize))
		if _, err := w.file.WriteAt(data[done:done+length], w.data.offset+at%clusterSize); err != nil {
			return done, err
		}
		done += length
	}
	return done, nil
}

// ensureMapped gives the entry at a position of the file a new cluster, unless it is the newest entry.
func (w *Writer) ensureMapped(newest *mapping, entryAt int64) error {
	if newest.entryAt == entryAt {
		return nil
	}

	if w.clusters%refcountsPerBlock == 0 {
		if err := w.appendRefcountBlock(); err != nil {
			return err
		}
	}
	*newest = mapping{entryAt: entryAt, offset: w.clusters * clusterSize}
	if err := w.appendCluster(); err != nil {
		return err
	}
	return w.writeEntry(entryAt, uint64(newest.offset)|copiedFlag)
}

// appendRefcountBlock appends a block that is the first of the clusters which it counts.
func (w *Writer) appendRefcountBlock() error {
	index := w.clusters / refcountsPerBlock
	if index >= entriesPerCluster {
		return fmt.Errorf("a new qcow2 image can't hold more than %d bytes of data", w.clusters*clusterSize)
	}

	w.refcountBlock = w.clusters * clusterSize
	if err := w.appendCluster(); err != nil {
		return err
	}
	return w.writeEntry(refcountTableCluster*clusterSize+index*entryBytes, uint64(w.refcountBlock))
}

func (w *Writer) appendCluster() error {
	refcountAt := w.refcountBlock + w.clusters%refcountsPerBlock*refcountBytes
	w.clusters++
	if err := w.file.Truncate(w.clusters * clusterSize); err != nil {
		return err
	}
	_, err := w.file.WriteAt(be.AppendUint16(nil, 1), refcountAt)
	return err
}

func (w *Writer) writeEntry(at int64, entry uint64) error {
	_, err := w.file.WriteAt(be.AppendUint64(nil, entry), at)
	return err
}
