// Package oci turns container images into files that VMs boot from.
//
//	registry ──Pull──┐
//	                 ├──► Image ──Write──► one EROFS file: all layers, read-only
//	archive ──Open───┘       └── Config: entry point, environment, user, ...
//
// Images come from strangers. While an image is converted, nothing is written outside of one
// file, whatever the layers say: paths and links are looked up in a tree in memory. An image that cannot
// be converted is refused, and [Limits] bound what an image can cost.
package oci
