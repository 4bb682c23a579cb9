# OutboxPython.pm
#
# The library of clients/python, and the two environments that it is tested in: the oldest Python that it supports,
# and the newest. tasks/build.sh says what each has.
#
#   needs_python();
#   my ($oldest, $newest) = python_bins();

package OutboxPython;

use strict;
use warnings;

use Exporter 'import';
use File::Path qw(make_path);
use OutboxNode qw(checkout);
use PostgreSQL::Test::Utils qw(append_to_file);
use Test::More;

our @EXPORT = qw(needs_python python_bins python_library guide_project);

# What the guide expects an application to have.
my %FILES = (
	'manage.py' => <<'PYTHON', 'settings.py' => <<'PYTHON', 'shop/models.py' => <<'PYTHON', 'models.py' => <<'PYTHON');
from django.core.management import execute_from_command_line
execute_from_command_line()
PYTHON
INSTALLED_APPS = ["pg_outbox", "shop"]
DEFAULT_AUTO_FIELD = "django.db.models.AutoField"
DATABASES = {"default": {"ENGINE": "django.db.backends.postgresql", "NAME": "postgres", "TEST": {"NAME": "postgres"}}}
PYTHON
from django.db import models
class Order(models.Model):
    total = models.DecimalField(max_digits=12, decimal_places=2)
class Invoice(models.Model):
    order_id = models.IntegerField()
    total = models.DecimalField(max_digits=12, decimal_places=2)
PYTHON
from decimal import Decimal
from flask_sqlalchemy import SQLAlchemy
from sqlalchemy.orm import DeclarativeBase, Mapped, mapped_column
class Base(DeclarativeBase):
    id: Mapped[int] = mapped_column(primary_key=True)
    total: Mapped[Decimal]
class Order(Base):
    __tablename__ = "shop_order"
class Invoice(Base):
    __tablename__ = "shop_invoice"
    order_id: Mapped[int]
db = SQLAlchemy()
PYTHON

# The folders with the programs of the environments.
sub python_bins { return @ENV{qw(OLDEST_PYTHON_BIN NEWEST_PYTHON_BIN)} }

sub python_library { return checkout() . '/clients/python' }

# Skips the file on a machine without the environments. Otherwise their programs import the library from the checkout.
sub needs_python
{
	plan skip_all => 'no environments for Python: they need micromamba' if grep { !$_ } python_bins();
	## no critic (RequireLocalizedPunctuationVars)
	@ENV{qw(PYTHONPATH PYTHONDONTWRITEBYTECODE PYTHONNOUSERSITE)} = (python_library() . '/src', 1, 1);
	return;
}

# Returns the folder of a new application. It has those of a guide's blocks of code that begin with a file's name.
sub guide_project
{
	my @blocks = @_;
	my $project = PostgreSQL::Test::Utils::tempdir('project');
	my %files = (%FILES, 'shop/__init__.py' => '', map { /\A# (\S+\.py)\n/ ? ($1 => $_) : () } @blocks);

	make_path("$project/shop");
	append_to_file("$project/$_", $files{$_}) foreach keys %files;
	return $project;
}

1;
