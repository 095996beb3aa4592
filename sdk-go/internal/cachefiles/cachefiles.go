// Package cachefiles reads and writes the files of a cache directory, which configurations and service instances share.
// The directory has one folder for each cluster.
package cachefiles

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"runtime"
)

const (
	// NameHashChars is the length of the hash in the name of a file, in hexadecimal digits.
	NameHashChars = 16
	// folderMode lets programs of several users share a cache. Only its owner can read a file.
	folderMode = 0o777
)

// Replace writes a file atomically and durably, readable only by this user.
func Replace(folder, name string, content []byte) error {
	if err := os.MkdirAll(folder, folderMode); err != nil {
		return err
	}
	temporary, err := os.CreateTemp(folder, name+".*.new")
	if err != nil {
		return err
	}
	defer os.Remove(temporary.Name())

	_, err = temporary.Write(content)
	if err := errors.Join(err, temporary.Sync(), temporary.Close()); err != nil {
		return err
	}
	if err := os.Rename(temporary.Name(), filepath.Join(folder, name)); err != nil {
		return err
	}

	// Windows cannot sync a directory.
	if runtime.GOOS == "windows" {
		return nil
	}
	directory, err := os.Open(folder)
	if err != nil {
		return err
	}
	return errors.Join(directory.Sync(), directory.Close())
}

// Find returns the paths of the files with this name, in the folders of all clusters.
func Find(dir, name string) (paths []string, err error) {
	folders, err := os.ReadDir(dir)
	for _, folder := range folders {
		path := filepath.Join(dir, folder.Name(), name)
		if _, err := os.Stat(path); err == nil {
			paths = append(paths, path)
		}
	}
	return paths, err
}

// ReadRegular reads a file. It refuses a pipe or a device, which could block the reader for ever.
func ReadRegular(path string, bytesMax int64) ([]byte, error) {
	info, err := os.Stat(path)
	if err != nil {
		return nil, err
	}
	if !info.Mode().IsRegular() || info.Size() > bytesMax {
		return nil, fmt.Errorf("expected a regular file of at most %d bytes", bytesMax)
	}
	return os.ReadFile(path)
}
