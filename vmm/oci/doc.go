// Package oci turns container images into files that VMs boot from.
//
//	registry ──Pull──┐
//	                 ├──► Image ──Write──► one EROFS file: all layers, read-only
//	archive ──Import─┘       └── Config: entry point, environment, user, ...
//
// Images are untrusted. A conversion writes only its one output file, because paths and links are
// resolved in a tree in memory. An image that cannot be converted is rejected, and [Limits] bound
// the resources that an image can use. Archives and layers are parsed in child processes without rights.
package oci
