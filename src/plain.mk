# The plain folders, each built into an archive without the server's include path. The library, the
# commands and the unit, broker and fuzz tests include this file; each compiles with flags of its own.
#
#   $(eval $(call plain_rules,SRC,BUILD,COMPILE))   the rules: SRC is this folder, COMPILE a compiler with its flags
#   $(call plain_archives,BUILD)                    all archives, in the order in which they are linked

PLAIN_FOLDERS = history publish receive scan broker schedule wire

plain_archives = $(PLAIN_FOLDERS:%=$(1)/lib%.a)
plain_objects = $(patsubst $(1)/%.c,$(2)/%.o,$(sort $(wildcard $(3:%=$(1)/%/*.c))))

# An archive depends on its folder, too, so that it loses the object of a file that was removed.
define plain_archive_rule
$(2)/lib$(3).a: $(call plain_objects,$(1),$(2),$(3)) $(1)/$(3)/.
	rm -f $$@
	$$(AR) rcs $$@ $$(filter %.o,$$^)
endef

define plain_rules
$(call plain_objects,$(1),$(2),$(PLAIN_FOLDERS)): $(2)/%.o: $(1)/%.c Makefile
	@mkdir -p $$(@D)
	$(3) -D_GNU_SOURCE -I$(1) -MMD -MP -c -o $$@ $$<
$$(foreach folder,$(PLAIN_FOLDERS),$$(eval $$(call plain_archive_rule,$(1),$(2),$$(folder))))
-include $(patsubst %.o,%.d,$(call plain_objects,$(1),$(2),$(PLAIN_FOLDERS)))
endef
