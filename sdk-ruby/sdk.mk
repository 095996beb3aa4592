# Rules for the Ruby SDK. The Makefile at the root includes this file.

.PHONY: ruby-dev gem

ruby-dev: setup-ruby bindings

gem: ruby-dev ## build the gem for this machine
	scripts/packages --profile $(PROFILE) --out $(LOCAL_PACKAGES) native gem
