# The protocol as Spin models; README.md says what they are about.
#
#	make check			every rule holds, and is missed when it is taken away
#	make check-large	larger sizes; SECONDS_EACH=3600 and MEGABYTES=12000 limit each
#	make check ONLY=PATTERN	what matches in the list, see ./run
#
# Needs the packages spin and gcc.

check check-large:
	./run $@ '$(ONLY)'

clean:
	rm -rf build

.PHONY: check check-large clean
