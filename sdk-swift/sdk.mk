# Rules for the Swift SDK. The Makefile at the root includes this file.

.PHONY: swift

# Swift is a large download, so only the soak runs this.
swift: tools ffi-dev ## build and test the Swift SDK; installs Swift 6 if it is missing
	$(PYTHON) sdk-swift/check.py $(FOLKMOOT) $(LIBRARY) $(TARGET)/swift
